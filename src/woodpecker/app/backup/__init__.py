"""Backs up a running store to a directory or a place, and restores all or a part of it."""

from woodpecker.app.backup.copying import back_up
from woodpecker.app.backup.incremental import back_up_to
from woodpecker.app.backup.locating import open_place
from woodpecker.app.backup.restoring import restore, restore_from
from woodpecker.app.backup.upkeep import prune, verify

__all__ = ["back_up", "back_up_to", "open_place", "prune", "restore", "restore_from", "verify"]
