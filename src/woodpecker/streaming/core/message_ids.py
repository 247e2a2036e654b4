"""The id of a message.

[C1072] An id consists only of what is stored and what a restore keeps, so every delivery has the
same one. A restore uses seqs and offsets again, but the new messages have other ticks. The
partition's creation tells it from those of other channels, and from earlier ones with its name.
"""

import re


def message_id(created_tick: int, partition: int, tick: int, seq: int, index: int) -> str:
    """Return the id of a message. Clients in other languages build the same text."""
    return f"{created_tick}-{partition}-{tick}-{seq}-{index}"


def position_in(identity: str, created_tick: int, partition: int) -> tuple[int, int, int] | None:
    """Return the tick, seq and index in the id of a message of this partition, or else None."""
    found = re.fullmatch(r"\d+-\d+-(\d{1,18})-(\d{1,18})-(\d{1,9})", identity)
    if found is None:
        return None
    tick, seq, index = map(int, found.groups())
    is_valid = identity == message_id(created_tick, partition, tick, seq, index)
    return (tick, seq, index) if is_valid else None
