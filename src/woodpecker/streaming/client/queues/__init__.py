"""Shared subscriptions: their workers, their settings and their dead letters."""
