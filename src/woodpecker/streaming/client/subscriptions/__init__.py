"""Ordinary subscriptions, and their administration."""
