"""The session of a producer that attaches to a split log without naming its channel [C210].

Until its first batch, nobody knows which log it will write to, yet its name must fence at once. So
the log and each child grant it a session of their own. The client is told the parent's. The others
are encoded in a suffix of the producer id, which the client sends back when it attaches again, so
no leader has to store them.

The suffix is untrusted, but it can say nothing that the same user could not send to a child.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Collection, Iterable, Mapping
from typing import Annotated

from msgspec import DecodeError, Meta, Struct, msgpack

from woodpecker.streaming.core.refusals import ErrorCode, Refusal

# Commands print producer ids, so the suffix has only characters that need no quotes in a shell.
_SEPARATOR = "+split."
_Number = Annotated[int, Meta(gt=-(1 << 62), lt=1 << 62)]


class Alias(Struct, frozen=True, array_like=True):
    """A client's session as one log knows it.

    Attributes:
        shift: the log's sequence number for a batch, minus the client's.
        grant_tick: replaces the client's, unless it is None.
    """

    producer: str
    epoch: _Number
    shift: _Number = 0
    grant_tick: _Number | None = None


def with_aliases(producer: str, aliases: Mapping[str, Alias]) -> str:
    """Return the id for a client, given the parent's id and the session in each child."""
    return producer + _SEPARATOR + urlsafe_b64encode(msgpack.encode(aliases)).decode()


def parse_id(producer: str) -> tuple[str, dict[str, Alias]]:
    """Undo ``with_aliases``. Any other id is returned as it is."""
    own, separator, suffix = producer.rpartition(_SEPARATOR)
    # From Python 3.15 on, the decoder accepts a suffix that has lost its padding.
    if not (own and separator) or len(suffix) % 4:
        return producer, {}
    try:
        return own, msgpack.decode(urlsafe_b64decode(suffix), type=dict[str, Alias])
    except ValueError, DecodeError, RecursionError:
        return producer, {}


def aliases_of(
    producer: str, epoch: int, parent: str, first_seqs: Mapping[str, int]
) -> dict[str, Alias]:
    """Return an existing session's alias in the parent, and in each child that can have it.

    A child that was split off after the grant has a copy of the parent's session. An epoch is the
    seq of its grant [C9], so in an older child the same number could be another producer's.

    Args:
        first_seqs: the seq at which each child's log began.
    """
    own, granted = parse_id(producer)
    aliases = {parent: Alias(own, epoch)}
    for child, first_seq in first_seqs.items():
        if child in granted or epoch < first_seq:
            aliases[child] = granted.get(child, aliases[parent])
    return aliases


def alias_along(producer: str, epoch: int, path: Iterable[str]) -> Alias:
    """Return the alias in the last log of ``path``, for an id that an ancestor may have granted."""
    alias = Alias(producer, epoch)
    for log in path:
        alias = parse_id(alias.producer)[1].get(log, alias)
    return alias


def attach_refusal(refusals: Collection[Refusal], asked: int, *, is_new: bool) -> Refusal | None:
    """Return why an attach fails, given the refusals of some of the ``asked`` logs.

    The logs that a session does not write to forget it in time, which must not end it. A newer
    epoch in any log does end it, because its name covered all their channels before the split.
    """
    for refusal in refusals:
        if is_new or refusal.kind is not ErrorCode.EXPIRED:
            return refusal
    return next(iter(refusals)) if len(refusals) == asked else None
