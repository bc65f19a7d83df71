"""What ``make bench``, ``make soak`` and ``make torture`` run, and short forms of it for the suite."""
