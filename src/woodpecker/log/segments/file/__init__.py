"""Segments on a local disk: one append-only file each."""
