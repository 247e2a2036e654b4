"""The names of a channel's hidden log, and of the cursors and objects of its replicas.

An object's name has its replica's random id, the number and the random token of its save, and a
counter. So no name is used twice, and none says anything about the contents.
"""

import re

from woodpecker.log.rules.channel_snapshots import short_name
from woodpecker.streaming.core.replicas.records import WHOLE

LOG_PREFIX = "stream.s"
CURSOR_PREFIX = "woodpecker.replicas."
OBJECT_PREFIX = "woodpecker.replicas/"
HEAD = "head"

_LOG = re.compile(r"stream\.s([1-9][0-9]{0,18})")
_OBJECT = re.compile(r"([0-9]{20})-[0-9a-f]{32}-(?:[0-9]{6,12}|head)")
_PART = re.compile(r"woodpecker\.replicas/[0-9a-f]{32}/[0-9]{20}-[0-9a-f]{32}-[0-9]{6,12}")


def hidden_log(vcid: int) -> str:
    """Return the name of the hidden log of the channel whose partition 0 has this vcid."""
    return f"{LOG_PREFIX}{vcid}"


def vcid_of(log: str) -> int | None:
    """Return the vcid in the name of a hidden log, or None for any other name."""
    found = _LOG.fullmatch(log)
    return int(found[1]) if found else None


def cursor_name(replica: str, partition: int) -> str:
    """Return the name of the cursor that holds a replica's record."""
    return f"{CURSOR_PREFIX}{'all' if partition == WHOLE else partition}.{short_name(replica)}"


def own_prefix(replica_id: str) -> str:
    """Return the prefix of a replica's heads and parts in the hidden log."""
    return f"{OBJECT_PREFIX}{replica_id}/"


def guest_prefix(replica_id: str, hidden_log_id: str) -> str:
    """Return the prefix of a replica's parts in a user's log.

    Every restore gives the hidden log a new id, so a copy and its original never share a folder.
    """
    return f"{OBJECT_PREFIX}{replica_id}.{hidden_log_id}/"


def save_prefix(number: int, token: str) -> str:
    """Return how the names of one save's objects begin within their folder."""
    return f"{number:020}-{token}-"


def part_name(number: int, token: str, counter: int) -> str:
    """Return the name of one object of a save within its folder."""
    return f"{save_prefix(number, token)}{counter:06}"


def head_name(replica_id: str, number: int, token: str) -> str:
    """Return the full name of a snapshot's head in the hidden log."""
    return f"{own_prefix(replica_id)}{save_prefix(number, token)}{HEAD}"


def is_head(name: str) -> bool:
    """Whether an object of a hidden log is a head."""
    return name.startswith(OBJECT_PREFIX) and name.endswith(f"-{HEAD}")


def is_part(name: str) -> bool:
    """Whether a client may write an object of a hidden log with this full name."""
    return _PART.fullmatch(name) is not None


def number_of(folder_prefix: str, name: str) -> int | None:
    """Return the number of the save that created an object of a folder, or None if none did."""
    found = name.startswith(folder_prefix) and _OBJECT.fullmatch(name, len(folder_prefix))
    return int(found[1]) if found else None
