"""When a log with many channels may write a checkpoint, which has rows for all of them.

The writes since the last checkpoint must pay for the next one. Until they do, they are so few that
a successor replays them in less time than it takes to load the checkpoint.
"""

from woodpecker.streaming.settings import StreamSettings

MANY_CHANNELS = 4_096  # their rows take about a megabyte
CHANNELS_AN_ENTRY, BYTES_A_CHANNEL = 4, 256
# A log that is nearly idle still trims itself and falls silent, after this many times the usual age.
LONGEST_AGES = 60


def is_affordable(
    channels: int, *, entries: int, size_bytes: int, age_ms: float, settings: StreamSettings
) -> bool:
    """Return whether a checkpoint is worth its cost, given what was written since the last one."""
    return (
        channels < MANY_CHANNELS
        or entries * CHANNELS_AN_ENTRY >= channels
        or size_bytes >= channels * BYTES_A_CHANNEL
        or age_ms >= LONGEST_AGES * settings.checkpoint_age_ms
    )
