"""Turns messages into columns: Arrow, registered schemas and Iceberg."""
