"""A leader's answers to the copier of a mirror. ``core/mirror/rules.py`` has the rules."""
