"""The roles that a server process can have."""
