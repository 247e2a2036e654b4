"""How a client finds the leader of each log, and keeps its requests and streams going there."""
