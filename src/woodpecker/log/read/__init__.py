"""Reads a log from any position, and follows its tail."""
