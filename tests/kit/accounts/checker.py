"""Checks that a history of ``transact`` calls is serializable, and agrees with the channel.

Each run of a call's function is an *attempt*. A key's *version* is the attempt that wrote it last,
or None. The clients note these rows, in the order in which they happen:

    call CALL                               before the call
    attempt CALL ATTEMPT READS WRITES       READS maps keys to versions, and WRITES lists keys
    end CALL OUTCOME                        missing if the client was killed
    backup                                  before a backup begins
    restore                                 once the service has stopped, to continue from it

The serial order is that of partition 0, followed by that of partition 1, and so on. This also holds
across a growth that doubles the partitions, because keys then only move to higher numbers.
"""

import math
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any, NamedTuple

from tests.kit.history.violation import Violation, broken, shortened

# A call has written its last attempt, has returned or raised that attempt's result without a write,
# has failed without a write, or cannot tell.
WRITTEN, READ_ONLY, FAILED, UNKNOWN = "written", "read only", "failed", "unknown"
ACCOUNT, NAME = "account-", "name-"
OPENING_BALANCE = 100


class Stored(NamedTuple):
    """A message as a reader finds it. For an account, ``amount`` is added to the balance."""

    key: str
    attempt: str
    amount: int = 0


class Attempt(NamedTuple):
    id: str
    reads: Mapping[str, str | None]
    writes: Sequence[str]
    row: int


@dataclass
class Call:
    """``began`` and ``ended`` are numbers of rows."""

    began: int
    attempts: list[Attempt] = field(default_factory=list)
    outcome: str = UNKNOWN
    ended: float = math.inf
    may_be_lost: bool = False  # a restore may have removed what it has read or written


def check(rows: Iterable[Sequence[Any]], partitions: Sequence[Sequence[Stored]]) -> list[Violation]:
    """Return what is wrong. ``partitions`` must have been read after the last call had ended."""
    calls = _calls_in(rows)
    batches = [
        list(batch)
        for messages in partitions
        for _, batch in groupby(messages, key=lambda message: message.attempt)
    ]
    return shortened(
        [*_outcomes(calls, batches), *_reads(calls, batches), *_balances(batches), *_names(batches)]
    )


def _calls_in(rows: Iterable[Sequence[Any]]) -> list[Call]:
    calls: dict[str, Call] = {}
    backup_row = 0
    for row, (kind, *values) in enumerate(rows):
        if kind == "call":
            calls[values[0]] = Call(row)
        elif kind == "attempt":
            calls[values[0]].attempts.append(Attempt(values[1], values[2], values[3], row))
        elif kind == "end":
            calls[values[0]].outcome, calls[values[0]].ended = values[1], row
        elif kind == "backup":
            backup_row = row
        elif kind == "restore":
            for call in calls.values():
                call.may_be_lost |= call.ended > backup_row
    return list(calls.values())


def _outcomes(calls: list[Call], batches: list[list[Stored]]) -> Iterator[Violation]:
    """The channel has exactly the writes that the callers were told of, each once and whole."""
    found: dict[str, list[str]] = {}
    for batch in batches:
        if batch[0].attempt in found:
            yield broken("atomic", f"{batch[0].attempt} is stored twice, or in pieces")
        found[batch[0].attempt] = [message.key for message in batch]
    for call in calls:
        for attempt in call.attempts:
            is_last = attempt is call.attempts[-1]
            if (keys := found.pop(attempt.id, None)) is None:
                if is_last and call.outcome == WRITTEN and not call.may_be_lost:
                    yield broken("missing write", f"{attempt.id} was acknowledged")
            elif not is_last or call.outcome not in (WRITTEN, UNKNOWN):
                yield broken("refused write", f"{attempt.id} was refused, but is stored")
            elif keys != list(attempt.writes):
                yield broken("atomic", f"{attempt.id} wrote {attempt.writes}, and left {keys}")
    for attempt_id in found:
        yield broken("unknown write", f"nobody has sent {attempt_id}")


class _Versions:
    """Says where in the serial order each version of a key was the current one."""

    def __init__(self, batches: list[list[Stored]]) -> None:
        self.at = {batch[0].attempt: at for at, batch in enumerate(batches)}
        self._writes: dict[str, list[int]] = defaultdict(list)
        for at, batch in enumerate(batches):
            for message in batch:
                self._writes[message.key].append(at)

    def span(self, key: str, version: str | None) -> tuple[int, float] | None:
        """Return the places of its write and of the next one, or None if it was never stored."""
        writes = self._writes[key]
        at = -1 if version is None else self.at.get(version, -2)
        after = bisect_right(writes, at)
        if version is not None and not (after and writes[after - 1] == at):
            return None
        return at, writes[after] if after < len(writes) else math.inf


def _reads(calls: list[Call], batches: list[list[Stored]]) -> Iterator[Violation]:
    versions = _Versions(batches)
    known = _first_known(calls, versions)
    for call in calls:
        for attempt in call.attempts:
            is_result = attempt is call.attempts[-1] and call.outcome == READ_ONLY
            if attempt.id in versions.at:
                yield from _reads_of_a_write(attempt, versions)
            elif is_result and not call.may_be_lost:
                yield from _reads_of_a_result(call, attempt, versions, known)


def _first_known(calls: list[Call], versions: _Versions) -> dict[float, float]:
    """Return, by its place, the first row that shows a write to be durable."""
    known: dict[float, float] = defaultdict(lambda: math.inf)
    for call in calls:
        seen = [(one, try_.row) for try_ in call.attempts for one in try_.reads.values()]
        own = [(call.attempts[-1].id, call.ended)] if call.outcome == WRITTEN else []
        for version, row in (*seen, *own):
            if version is not None and (at := versions.at.get(version)) is not None:
                known[at] = min(known[at], row)
    return known


def _reads_of_a_write(attempt: Attempt, versions: _Versions) -> Iterator[Violation]:
    at = versions.at[attempt.id]
    for key, version in attempt.reads.items():
        if (span := versions.span(key, version)) is None or span[0] >= at:
            yield broken("dirty read", f"{attempt.id} read {key} of {version}, which is not before")
        elif span[1] < at:
            rule = "lost update" if key in attempt.writes else "write skew"
            yield broken(rule, f"{attempt.id} read {key} of {version}, which had been overwritten")


def _reads_of_a_result(
    call: Call, attempt: Attempt, versions: _Versions, known: Mapping[float, float]
) -> Iterator[Violation]:
    spans = []
    for key, version in attempt.reads.items():
        if (span := versions.span(key, version)) is None:
            yield broken("dirty read", f"{attempt.id} read {key} of {version}, which is not stored")
            continue
        spans.append(span)
        if known[span[1]] < call.began:
            text = f"{attempt.id} read {key} of {version}, which was overwritten before the call"
            yield broken("stale result", text)
    if spans and max(first for first, _ in spans) >= min(last for _, last in spans):
        yield broken("torn read", f"{attempt.id} read {attempt.reads}, which never held together")


def _balances(batches: list[list[Stored]]) -> Iterator[Violation]:
    balances: dict[str, int] = defaultdict(lambda: OPENING_BALANCE)
    for batch in batches:
        for key, attempt, amount in batch:
            balances[key] += amount
            if balances[key] < 0:
                yield broken("negative balance", f"{attempt} leaves {key} with {balances[key]}")


def _names(batches: list[list[Stored]]) -> Iterator[Violation]:
    owners: dict[str, str] = {}
    for batch in batches:
        for key, attempt, _ in batch:
            if key.startswith(NAME) and owners.setdefault(key, attempt) != attempt:
                yield broken("two owners", f"{key} belongs to {owners[key]} and to {attempt}")
