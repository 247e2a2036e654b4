"""A leader's answers to the copier of a mirror. ``core/mirroring.py`` has the rules."""
