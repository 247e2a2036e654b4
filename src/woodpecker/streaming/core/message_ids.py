"""The id of a message.

[C1072] An id consists only of what is stored and what a restore keeps, so every delivery has the
same one. A restore uses seqs and offsets again, but the new messages have other ticks. The
partition's creation tells it from those of other channels, and from earlier ones with its name.
"""


def message_id(created_tick: int, partition: int, tick: int, seq: int, index: int) -> str:
    """Return the id of a message. Clients in other languages build the same text."""
    return f"{created_tick}-{partition}-{tick}-{seq}-{index}"
