"""The rules and formats of backups, as pure functions."""
