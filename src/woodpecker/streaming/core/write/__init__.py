"""What a leader may write to its log, and with which ticks."""
