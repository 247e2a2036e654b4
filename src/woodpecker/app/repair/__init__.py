"""Rebuilds old or lost metadata from the data, for ``woodpecker repair``."""
