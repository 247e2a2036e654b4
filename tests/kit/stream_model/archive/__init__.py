"""The archive: rounds, merges, compaction and freeing beside a reader and a backup."""
