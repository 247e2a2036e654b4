"""What readers see of a log, and how they find their place in it."""
