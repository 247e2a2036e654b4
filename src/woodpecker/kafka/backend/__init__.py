"""Implements ``kafka/ports.py`` on the channels of the streaming service."""
