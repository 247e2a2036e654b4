"""The scope of a native producer's name.

[C142] The id of a named producer has its channel in it, so the name fences only there. A session
from before feature level 5, or of a client that names no channel, has the bare name as its id and
may write to any channel of the log. Of the two sessions that a name can have in one channel, only
the one with the higher epoch may write. Epochs are seqs of one log, so they can be compared.
"""

PRODUCER_MAX_CHARS = 200
_SEPARATOR = "\x00@"
_VCID_MAX_DIGITS = 19


def in_channel(name: str, vcid: int) -> str:
    """Return the id of the producer that has this name in one channel."""
    return f"{name}{_SEPARATOR}{vcid}"


def name_of(producer: str) -> str:
    """Return a producer's id without its channel."""
    name, separator, vcid = producer.rpartition(_SEPARATOR)
    return name if separator and len(vcid) <= _VCID_MAX_DIGITS else producer


def namesake_of(producer: str, vcid: int) -> str:
    """Return the other id under which the same name can write to a channel."""
    name = name_of(producer)
    return in_channel(name, vcid) if name == producer else name


def channel_of(producer: str) -> int:
    """Return the vcid in a producer's id, or 0 if it has none."""
    vcid = producer[len(name_of(producer)) + len(_SEPARATOR) :]
    return int(vcid) if vcid.isdecimal() else 0
