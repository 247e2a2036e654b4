"""Consumers, which read a channel without storing their progress."""
