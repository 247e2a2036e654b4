"""Measures topics, consumer groups and subscriptions for the metrics that carry their names."""
