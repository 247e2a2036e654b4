"""Keeps a user's state in step with a log, stores its snapshots, and trims behind them."""
