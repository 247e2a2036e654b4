"""A *guest* is a channel's replica that keeps the parts of its snapshots in a user's log.

The service lists those snapshots, perhaps in another store. So that the log knows of them too, each
guest has a cursor in it.

[C1073] A log with a guest, and that cursor, are deleted only by force while the guest's channel may
exist.
"""

from hashlib import sha256

from woodpecker.base.lazy_dataclasses import dataclass

CURSOR_PREFIX = "woodpecker.guest."


@dataclass(frozen=True, slots=True, kw_only=True)
class GuestSnapshot:
    """One listed snapshot. ``size_bytes`` is that of its state."""

    number: int
    size_bytes: int = 0
    saved_ms: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Guest:
    """The data of a guest's cursor.

    Attributes:
        channel: such as ``rows``, or ``rows:2`` for a replica that is not ``is_whole``.
        log: the name under which the service knows the log. No channel needs a copy with another.
        prefix: that of the guest's objects.
        hidden_log: the log that lists the snapshots, or "" if the channel is in another store.
    """

    replica: str
    channel: str
    log: str
    prefix: str
    hidden_log: str = ""
    is_whole: bool = True
    snapshots: tuple[GuestSnapshot, ...] = ()

    def __str__(self) -> str:
        return f"replica {self.replica!r} of channel {self.channel!r}"


def cursor_name(prefix: str) -> str:
    """Return the name of the cursor of the guest whose objects have this prefix."""
    return CURSOR_PREFIX + sha256(prefix.encode()).hexdigest()[:16]


def how_to_remove(guest: Guest) -> str:
    """Return the clause that says how to free a log of a guest."""
    channel, _, number = guest.channel.rpartition(":")
    named = f"{guest.channel} {guest.replica}"
    named = named if guest.is_whole else f"{channel} {guest.replica} --partition {number}"
    command = f"`woodpecker replica delete {named}`"
    if guest.hidden_log:
        return f"run {command}"
    cursor = f"`woodpecker cursor delete {guest.log} {cursor_name(guest.prefix)} --force`"
    return f"run {command} in the channel's store, and then {cursor} in this one"
