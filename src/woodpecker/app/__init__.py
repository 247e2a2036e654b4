"""Builds clients from URLs and settings. This is the one place that picks adapters."""

from woodpecker.app.client import connect

__all__ = ["connect"]
