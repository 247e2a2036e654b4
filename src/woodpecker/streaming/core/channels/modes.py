"""A mode for each channel, which it gets by being placed on logs that are *pinned* to that mode.

- The mode is the topic setting ``woodpecker.mode``. It counts only with the mark of an active
  setting, which a coordinator adds when it creates the channel. No later
  request adds, changes or removes it.
- [C291] A partition is only placed on a log whose pin equals its channel's mode, or on an unpinned
  log if the channel has none. The child of a split has the pin of its parent.
- Pinned logs are numbered in a range for each mode, outside the counter of pchannels. So
  they never hold groups or transactional ids, and a log that an interrupted coordinator has left
  behind has the mode that its successor expects under that name.
"""

from collections.abc import Iterable, Iterator

from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Options
from woodpecker.log.rules.membership import NodeRecord, NodeState
from woodpecker.streaming.core.channels.topic_attributes import (
    ACTIVE_PREFIX,
    PREFIX,
    Attributes,
    active_settings,
)
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused

MODE = "woodpecker.mode"
# Stored names depend on these numbers, which lie above those of the children of splits.
FIRST_PINNED = {Kind.OBJECT: 10_000, Kind.QUORUM: 20_000, Kind.FILE: 30_000}
MOST_PINNED = 4096  # of each mode
# The logs of restored channels are numbered in the same ranges, so much higher.
FIRST_RESTORED = 40_000
MODES = tuple(map(str, FIRST_PINNED))
CHOICES = "object, quorum or file"
ONLY_AT_CREATION = "can only be set when the topic is created"
RESUME = "woodpecker cluster mode pinned"

_VALUE, _MARK = PREFIX + MODE, ACTIVE_PREFIX + MODE


def mode_of(attributes: Attributes) -> str:
    """Return the mode that a channel was created with, or "" if it follows the cluster's."""
    return active_settings(attributes).get(MODE, "").strip().lower()


def asks_for_mode(attributes: Attributes) -> bool:
    """Return whether the attributes of a request name the setting."""
    return _VALUE in dict(attributes)


def asked_mode(attributes: Attributes) -> str:
    """Return the mode that a request for a new channel asks for, or ""."""
    return dict(attributes).get(_VALUE, "").strip().lower()


def with_mark(given: Attributes) -> Attributes:
    """Return the attributes of a new channel, with the mark if they name a mode.

    Raises: Refused (INVALID).
    """
    kept = tuple(pair for pair in given if pair[0] != _MARK)
    value = dict(kept).get(_VALUE)
    if value is None:
        return kept
    if value.strip().lower() not in MODES:
        raise _invalid(f"{MODE}={value[:100]!r} is invalid: give {CHOICES}")
    return (*kept, (_MARK, value))


def mode_attributes(of_topic: Attributes) -> Attributes:
    """Return the attributes that give a new partition the mode of its topic."""
    mode = mode_of(of_topic)
    return ((_VALUE, mode), (_MARK, mode)) if mode else ()


def check_same_mode(before: Attributes, after: Attributes) -> None:
    """Refuse a change of the setting. A value that never took effect may be removed.

    Raises: Refused (INVALID).
    """
    old, new = dict(before), dict(after)
    is_same = all(old.get(name) == new.get(name) for name in (_VALUE, _MARK))
    if not is_same and (mode_of(before) or _VALUE in new or _MARK in new):
        raise _invalid(f"{MODE} {ONLY_AT_CREATION}: create another channel for another mode")


def pinned_names(mode: str) -> Iterator[str]:
    """Yield the names for the pchannels that are created for a mode, in order."""
    first = FIRST_PINNED[Kind(mode)]
    return (f"p{number}" for number in range(first, first + MOST_PINNED))


def restored_names(mode: str) -> Iterator[str]:
    """Yield the names for the logs of restored channels that have this mode, or none."""
    first = FIRST_RESTORED + (FIRST_PINNED[Kind(mode)] if mode else 0)
    return (f"p{number}" for number in range(first, first + MOST_PINNED))


def is_restored(pchannel: str) -> bool:
    """Return whether a name is among those of ``restored_names``."""
    return pchannel.startswith("p") and _number_of(pchannel) >= FIRST_RESTORED


def _number_of(pchannel: str) -> int:
    return int(pchannel[1:]) if pchannel[1:].isdecimal() else 0


def pin_of(pchannel: str) -> str:
    """Return the mode for which a name is reserved, or "". For a child, ask with its oldest ancestor."""
    number = _number_of(pchannel) % FIRST_RESTORED
    found = (mode for mode, first in FIRST_PINNED.items() if 0 <= number - first < MOST_PINNED)
    return str(next(found, ""))


def journals_problem(journals: Iterable[NodeRecord]) -> str:
    """Say why these journals cannot serve a new channel in mode quorum, or return "".

    One of three may be stopped, so that channels can be created during a rolling restart.
    """
    needed = Options().replicas
    active = [journal for journal in journals if journal.state is NodeState.ACTIVE]
    running = sum(record.is_up for record in active)
    if len(active) < needed:
        return (
            f"mode quorum needs {needed} journals, and this cluster has {len(active)}: start "
            f"{needed} members with --dir or cancel their drains, or leave the mode out"
        )
    if running <= needed // 2:
        return (
            f"mode quorum cannot be written, because only {running} of {len(active)} journals "
            "run: start the members that `woodpecker status` shows as unreachable"
        )
    return ""


def _invalid(text: str) -> Refused:
    return Refused(Refusal(kind=ErrorCode.INVALID, message=text))
