"""Segments in an object store, with one object per block."""
