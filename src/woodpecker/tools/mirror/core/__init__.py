"""The decisions of the mirror, as pure functions."""
