"""Runs the groups that this member coordinates. ``kafka/groups`` has their rules and a tour."""
