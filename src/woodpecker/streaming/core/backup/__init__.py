"""What a backup holds, and what a restore must correct."""
