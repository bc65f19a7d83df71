"""What the command and the dashboard share."""
