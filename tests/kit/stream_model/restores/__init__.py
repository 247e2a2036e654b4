"""Models of backups, restores and interrupted changes. Part "stream-restores"."""
