"""What readers see of a log, and how they find their position in it."""
