"""Values of numpy and pandas."""
