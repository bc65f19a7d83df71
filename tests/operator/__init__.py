"""What the command and the dashboard share: finding, advising and changing many."""
