"""Producers, from a user's call to the stream that carries its batch."""
