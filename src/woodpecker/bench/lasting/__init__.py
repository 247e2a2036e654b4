"""``bench lasting``: whether a server keeps its speed under a load that lasts for minutes."""
