"""Implements ``kafka/ports.py`` and its siblings on the channels of the streaming service."""
