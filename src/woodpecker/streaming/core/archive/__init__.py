"""What a channel keeps: its archive, retention and compaction, and when space is freed."""
