"""Ordinary subscriptions: their acknowledgements and their stored state."""
