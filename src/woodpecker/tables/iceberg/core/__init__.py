"""The rules of the Iceberg sink, as pure functions."""
