"""Names the subscription on a dead-letter channel in which a redrive stores its progress. Pure.

[C1602] Such a subscription has no owner. It may be created, used, reset and deleted by those who may
reset the queue that it names, and by those who manage the dead-letter channel.
"""

from contextlib import suppress
from hashlib import sha256

from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.ids import MAX_NAME_CHARS, check_name

CURSOR_PREFIX = "redrive@"
CURSOR_MAX_CHARS = MAX_NAME_CHARS - 20  # the server puts the channel's number in front
_DIGEST_CHARS = 16


def cursor_for(channel: str, subscription: str) -> str:
    """Return the name of the subscription that remembers which dead letters were sent back."""
    name = f"{CURSOR_PREFIX}{subscription}@{channel}"
    with suppress(InvalidRequest):
        if "@" not in subscription and len(name) <= CURSOR_MAX_CHARS:
            return check_name(name, "cursor")
    # The plain name would be too long, invalid or ambiguous.
    digest = sha256(f"{channel} {subscription}".encode()).hexdigest()[:_DIGEST_CHARS]
    return f"{CURSOR_PREFIX}{digest}@{channel}"[:CURSOR_MAX_CHARS]


def is_redrive_cursor(name: str) -> bool:
    """Return whether a subscription's name has the form that ``cursor_for`` gives."""
    return name.startswith(CURSOR_PREFIX) and name.count("@") > 1


def named_by(cursor: str) -> tuple[str, str]:
    """Return the channel and the queue in such a name. The queue is "" if it may be a digest.

    In a name of ``CURSOR_MAX_CHARS`` characters, the end of the channel's name may be missing.
    """
    _, queue, channel = cursor.split("@", 2)
    return channel, "" if len(queue) == _DIGEST_CHARS else queue
