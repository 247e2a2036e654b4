"""Which members are alive, which one coordinates, and which one owns each log."""
