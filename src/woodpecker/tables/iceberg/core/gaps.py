"""Names the ways in which a table can differ from its channel, each of which is allowed singly."""

from collections.abc import Iterable
from enum import StrEnum

from woodpecker.errors import InvalidRequest, OutOfRange


class Kind(StrEnum):
    """The cause of a gap. Users type these values."""

    TRIM = "trim"
    COMPACTION = "compaction"
    RESTORE = "restore"
    ROLLBACK = "rollback"
    SUBSCRIPTION = "subscription"


class Gap(OutOfRange):
    """A read cannot continue without a gap, but it is known how to pass that."""

    def __init__(self, kind: Kind, reason: str, earliest: int | None = None) -> None:
        super().__init__(reason, earliest=earliest)
        self.kind = kind


def parse(key: object) -> tuple[Kind, str | None]:
    """Return the kind and the channel in ``KIND`` or ``KIND:CHANNEL``. Raises: InvalidRequest."""
    kind, colon, channel = key.partition(":") if isinstance(key, str) else ("", "", "")
    if kind not in list(Kind) or (colon and not channel):
        raise InvalidRequest(
            f"cannot allow {key!r}: give KIND or KIND:CHANNEL, where KIND is one of "
            f"{', '.join(Kind)}"
        )
    return Kind(kind), channel or None


def allowed_kinds(keys: object, channel: str, *, allow_gaps: bool) -> frozenset[Kind]:
    """Return the kinds that a channel's sink may pass. Raises: InvalidRequest."""
    if isinstance(keys, str | bytes) or not isinstance(keys, Iterable):
        raise InvalidRequest(f"allow={keys!r}: give a list, such as ['trim']")
    kinds = set(Kind) if allow_gaps else set()
    for kind, named in map(parse, keys):
        if named not in (None, channel):
            raise InvalidRequest(
                f"cannot allow '{kind}:{named}', because this sink copies channel {channel!r}"
            )
        kinds.add(kind)
    return frozenset(kinds)
