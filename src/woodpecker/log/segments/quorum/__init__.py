"""Segments in the journals of LogStore nodes."""
