"""A model of the manifest under concurrent change, over ``log/rules/transitions.py``."""
