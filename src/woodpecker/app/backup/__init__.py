"""Backs up a running store, and restores it as a new store."""

from woodpecker.app.backup.copying import back_up
from woodpecker.app.backup.restoring import restore

__all__ = ["back_up", "restore"]
