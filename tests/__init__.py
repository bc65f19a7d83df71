"""The tests of the queue, in folders by subject. CONTRIBUTING.md has the map."""
