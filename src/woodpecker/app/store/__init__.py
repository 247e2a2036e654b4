"""Recognises whether a directory or a bucket holds a store, and which one."""
