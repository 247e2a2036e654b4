"""Verifies and repairs a log's data, and notices metadata that is older than the data."""
