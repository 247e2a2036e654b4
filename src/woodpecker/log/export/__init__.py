"""Copies one log to a portable file, and back."""
