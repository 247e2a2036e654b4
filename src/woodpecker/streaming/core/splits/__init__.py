"""Splitting a log, and finding a partition afterwards."""
