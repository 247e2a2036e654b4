"""Loads on virtual time, with which tests check rates, waits and the cost of requests."""
