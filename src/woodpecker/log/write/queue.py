"""A writer's queue, in which entries get their seq and wait until they are packed into blocks."""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate, islice, takewhile
from typing import cast

from msgspec import field, structs

from woodpecker.base.runtime.senders import Submissions
from woodpecker.errors import InvalidRequest, Overloaded
from woodpecker.log.entry import HEADER_OVERHEAD_BYTES, MAX_HEADERS_BYTES, NO_TIME, Entry
from woodpecker.log.formats.columns import Headers
from woodpecker.log.rules.batcher import BatchMark, Draft, EncodedHeaders, EntryHeaders
from woodpecker.log.rules.ids import MAX_BATCH_BYTES, MAX_PAYLOAD_BYTES
from woodpecker.log.rules.register import Control
from woodpecker.log.rules.timestamps import stamp

# The approximate memory cost of a queued entry, in addition to its payload.
ENTRY_OVERHEAD_BYTES = 64
MAX_BATCH_ENTRIES = 1 << 20

Result = int | range

# The timestamp policies under which an entry may take the time of its block.
_WITHOUT_STAMPS = ("prefer", "adjust", "arrival")
_CLOSED = -1


class Pending(Draft, kw_only=True):
    """A draft of a block, together with the futures that wait for it to become durable."""

    first_ms: float  # when its first entry arrived, for linger
    before_us: int  # the newest supplied timestamp before its entries
    futures: list[asyncio.Future[Result]] = field(default_factory=list)
    results: list[Result] = field(default_factory=list)
    queued_bytes: int = 0
    is_urgent: bool = False  # a flush is waiting, so do not linger

    def attach(self, future: asyncio.Future[Result], result: Result) -> None:
        """Register ``future`` to receive ``result`` once the draft is durable."""
        self.futures.append(future)
        self.results.append(result)

    def resolve(self) -> None:
        """Complete all futures. Call this once the draft is durable."""
        for future, result in zip(self.futures, self.results, strict=True):
            if not future.done():
                future.set_result(result)

    def fail(self, error: BaseException, submissions: Submissions) -> None:
        """Fail all futures that are still pending with ``error``."""
        for future in self.futures:
            if not future.done():
                future.set_exception(error)
                submissions.add_failed(future)


class AppendQueue:
    """Assigns seqs to entries and collects them in drafts, each of which becomes one block.

    The last draft accepts new entries, and the first is sent next. The queue is bounded in bytes,
    but an empty queue always admits one item. All methods are synchronous, so an entry gets its seq
    and its place in the log's order in one step.

    Single entries without headers or timestamps use a fast path. The draft being filled gets a byte
    allowance, and while that lasts an entry costs one comparison and two list appends. ``settle``
    accounts for these entries before anything else reads the queue's state.
    """

    def __init__(
        self,
        *,
        next_seq: int,
        last_timestamp_us: int,
        max_bytes: int,
        cut_bytes: int,
        policy: str,
        now_us: Callable[[], int],
        now_ms: Callable[[], float],
    ) -> None:
        self.has_waiters = False  # appends are waiting for space and must not be overtaken
        self._next_seq = next_seq
        # The newest timestamp assigned so far. The policy validates the next one against it.
        self.last_timestamp_us = last_timestamp_us
        self.max_bytes = max_bytes
        self.cut_bytes = cut_bytes
        self.policy = policy
        self._bytes = 0
        # The size of the largest item refused since ``ready`` was last called.
        self.refused_bytes = ENTRY_OVERHEAD_BYTES
        self.promised_seq = -1  # the item that begins here is admitted whatever its size
        self.drafts: deque[Pending] = deque()
        self._now_us = now_us
        self._now_ms = now_ms
        self._filling: Pending | None = None
        self._granted = self._left = _CLOSED  # the fast path's allowance, and what is left of it
        self._add_payload: Callable[[bytes], None]
        self._add_future: Callable[[asyncio.Future[Result]], None]

    @property
    def next_seq(self) -> int:
        """The seq that the next entry will get."""
        if self._left != self._granted:
            self.settle()
        return self._next_seq

    @property
    def taken_bytes(self) -> int:
        """The bytes used by queued entries or reserved for appends that were just admitted."""
        return self._bytes + self._granted - self._left

    # --- the fast path ---

    def put_plain(self, payload: bytes, future: asyncio.Future[Result]) -> bool:
        """Queue one entry without headers or timestamp. If this returns False, use ``put``."""
        left = self._left - len(payload) - ENTRY_OVERHEAD_BYTES
        if left < 0:
            return False
        self._left = left
        self._add_payload(payload)
        self._add_future(future)
        return True

    def promise_plain(self) -> bool:
        """Promise the next item room, if the open fast path proves that nothing needs waiting for."""
        draft = self._filling
        if draft is None or self._left < self.refused_bytes:
            return False
        self.refused_bytes = ENTRY_OVERHEAD_BYTES
        self.promised_seq = self._next_seq + len(draft.futures) - len(draft.results)
        return True

    def admits_plain(self, payload_bytes: int) -> bool:
        """Whether the queue is empty and one plain entry of this size needs no other checks."""
        size = payload_bytes + ENTRY_OVERHEAD_BYTES
        return (
            not (self.drafts or self.has_waiters)
            and self.policy in _WITHOUT_STAMPS
            and size <= self.cut_bytes
            and size <= self.max_bytes - self._bytes
        )

    def begin_plain(self) -> None:
        """Open the fast path for an entry that ``admits_plain`` has accepted."""
        self._filling = Pending(
            self._next_seq, first_ms=self._now_ms(), before_us=self.last_timestamp_us
        )
        self.drafts.append(self._filling)
        self._open_fast_path()

    def skip_seqs(self, count: int) -> None:
        """Use up the next seqs for entries that are sent without being queued."""
        self._next_seq += count

    def adopt(self, draft: Pending, future: asyncio.Future[Result]) -> None:
        """Count a draft whose seqs were skipped, as if ``pop`` had removed it."""
        draft.queued_bytes = draft.payload_bytes + ENTRY_OVERHEAD_BYTES * draft.count
        draft.attach(future, draft.base_seq)
        self._bytes += draft.queued_bytes

    def settle(self) -> None:
        """Update the seqs and byte counts for the entries that arrived on the fast path."""
        used = self._granted - self._left
        if not used:
            return
        self._granted = self._left
        draft = self._filling
        assert draft is not None
        count = len(draft.futures) - len(draft.results)
        draft.results.extend(range(self._next_seq, self._next_seq + count))
        draft.payload_bytes += used - ENTRY_OVERHEAD_BYTES * count
        draft.queued_bytes += used
        self._next_seq += count
        self._bytes += used

    def close_fast_path(self) -> None:
        """Close the fast path, so that each entry gets the full checks again."""
        if self._left != self._granted:
            self.settle()
        self._granted = self._left = _CLOSED

    def _open_fast_path(self) -> None:
        """Give the current draft an allowance of the space that is free now.

        Free space can only grow while the fast path is open, so the allowance stays valid.
        """
        draft = self._filling
        if draft is None or draft.headers is not None or draft.timestamps is not None:
            return
        if self.has_waiters or self.policy not in _WITHOUT_STAMPS:
            return
        left = min(
            self.max_bytes - self._bytes,
            self.cut_bytes - draft.payload_bytes,
            self.cut_bytes * 2 - draft.queued_bytes,  # limits the number of very small entries
        )
        self._granted = self._left = max(left, _CLOSED)
        self._add_payload = draft.payloads.append
        self._add_future = draft.futures.append

    # --- adding entries ---

    def has_room(self, size_bytes: int) -> bool:
        """Whether an item of this size, its overhead included, is admitted now."""
        taken = self.taken_bytes
        return taken == 0 or taken + size_bytes <= self.max_bytes

    def overloaded(self, size_bytes: int) -> Overloaded:
        """Build the error for an item that does not fit, and record its size for ``ready``."""
        self.refused_bytes = max(self.refused_bytes, size_bytes)
        return Overloaded(
            f"the writer's queue holds {self.taken_bytes} of {self.max_bytes} bytes; "
            "wait with writer.ready(), or use append, which waits by itself"
        )

    def hold(self, size_bytes: int) -> None:
        """Reserve space for an admitted append. A negative size releases the reservation."""
        self._bytes += size_bytes

    def put(
        self,
        payloads: Sequence[bytes],
        future: asyncio.Future[Result],
        *,
        payload_bytes: int,
        result: Result,
        headers: Sequence[EntryHeaders] | None = None,
        timestamps: Sequence[int | None] | None = None,
        mark: BatchMark | None = None,
    ) -> None:
        """Queue entries that must be contiguous and in one block. The caller has found room.

        Raises: InvalidRequest: the policy rejects a timestamp. Nothing was queued.
        """
        self.close_fast_path()
        size = cost_of(payload_bytes, len(payloads), headers)
        stamps = self._stamps(len(payloads), timestamps)
        draft = self._draft_for(payload_bytes, is_stamped=stamps is not None)
        self._add_columns(draft, len(payloads), headers, stamps)
        if mark is not None:
            draft.batches.append(structs.replace(mark, first=len(draft.payloads)))
        draft.payloads.extend(payloads)
        draft.payload_bytes += payload_bytes
        draft.attach(future, result)
        draft.queued_bytes += size
        self._next_seq += len(payloads)
        self._bytes += size
        self._open_fast_path()

    def can_join(self, future: asyncio.Future[Result], size_bytes: int) -> bool:
        """Whether ``future`` belongs to the newest item, and its draft has room for ``size_bytes``."""
        draft = self._filling
        return (
            draft is not None
            and draft.timestamps is not None
            and draft.futures[-1] is future
            and draft.queued_bytes + size_bytes < self.cut_bytes
            and self._bytes + size_bytes <= self.max_bytes
            and not self.has_waiters
        )

    def put_batches(
        self, future: asyncio.Future[Result] | None, payloads: Sequence[bytes],
        headers: Sequence[EntryHeaders] | None, timestamps: range, counts: Sequence[int],
        columns: Sequence[bytes],
    ) -> None:  # fmt: skip
        """Queue batches in one block. The caller has checked that there is room for them.

        Args:
            future: starts a new item. With None they join the newest, as ``can_join`` must allow.
            counts, columns: the number of entries and the column of each batch.

        Raises: InvalidRequest: a block cannot hold them, or the policy rejects a timestamp. Nothing
            was queued.
        """
        count, payload_bytes = len(payloads), sum(map(len, payloads))
        size_bytes, before_us = cost_of(payload_bytes, count, headers), self.last_timestamp_us
        stamps = self._stamps(count, timestamps)
        draft = self._filling
        if draft is not None and future is not None:
            self.close_fast_path()
            if self._must_cut(draft, payload_bytes, is_stamped=True):
                draft = None
            else:
                draft.attach(future, 0)
        if draft is None:
            assert future is not None
            marks = [*map(BatchMark, accumulate(counts, initial=0), counts, columns, strict=False)]
            draft = Pending(
                self._next_seq, [*payloads], payload_bytes, None if headers is None else [*headers], stamps, marks,
                first_ms=self._now_ms(), before_us=before_us, futures=[future], results=[0],
                queued_bytes=size_bytes,
            )  # fmt: skip
            self.drafts.append(draft)
        else:
            firsts = accumulate(counts, initial=len(draft.payloads))
            self._add_columns(draft, count, headers, stamps)
            draft.batches += map(BatchMark, firsts, counts, columns, strict=False)
            draft.payloads += payloads
            draft.payload_bytes += payload_bytes
            draft.queued_bytes += size_bytes
        self._filling = draft if payload_bytes < self.cut_bytes else None
        self._next_seq += count
        self._bytes += size_bytes

    def attach(self, future: asyncio.Future[Result]) -> None:
        """Complete ``future`` together with the last draft in the queue."""
        self.settle()
        self.drafts[-1].attach(future, 0)

    def put_control(self, control: Control, future: asyncio.Future[Result]) -> None:
        """Add a control record. It starts a new block, as it applies before its block's entries."""
        self.close_fast_path()
        draft = self._draft_for(self.cut_bytes, is_stamped=False)
        draft.controls.append(control)
        draft.attach(future, self._next_seq)
        self._filling = None

    def fix_times(self, sent_us: int) -> None:
        """Give the queued entries their times now, so that a supplied one can be checked.

        They would otherwise take the later time of their block, and raise the supplied one.

        Args:
            sent_us: the time of the last entry that has left the queue.
        """
        self.close_fast_path()
        time_us = max(self.last_timestamp_us, sent_us)
        unstamped = [*takewhile(lambda draft: draft.timestamps is None, reversed(self.drafts))]
        for draft in reversed(unstamped):
            if draft.payloads:
                waited_us = math.ceil((self._now_ms() - draft.first_ms) * 1000)
                time_us = max(time_us, self._now_us() - waited_us)
                draft.timestamps = [time_us] * draft.count
        self.last_timestamp_us = time_us

    def takes_unchanged(self, timestamps: range) -> bool:
        """Whether the policy stores these timestamps as they are, judging by their two ends."""
        return (
            self.policy == "exact"
            and self.last_timestamp_us <= timestamps.start < timestamps.stop <= 1 << 63
        )

    def _stamps(self, count: int, supplied: Sequence[int | None] | None) -> list[int] | None:
        """Return the timestamps to store, or None if all entries take the time of their block."""
        if type(supplied) is range and self.takes_unchanged(supplied):
            self.last_timestamp_us = supplied[-1]
            return [*supplied]
        if supplied is None and self.policy in _WITHOUT_STAMPS:
            return None
        previous = self.last_timestamp_us
        clock = self._now_us()
        stamps = []
        for value in supplied if supplied is not None else [None] * count:
            previous = stamp(self.policy, previous_us=previous, supplied_us=value, clock_us=clock)
            stamps.append(previous)
        self.last_timestamp_us = previous
        return stamps

    def _draft_for(self, payload_bytes: int, *, is_stamped: bool) -> Pending:
        """Return a draft with space for ``payload_bytes``. An oversized item gets its own draft."""
        draft = self._filling
        if draft is None or self._must_cut(draft, payload_bytes, is_stamped=is_stamped):
            draft = Pending(
                self._next_seq, first_ms=self._now_ms(), before_us=self.last_timestamp_us
            )
            self.drafts.append(draft)
        self._filling = draft if payload_bytes < self.cut_bytes else None
        return draft

    def _must_cut(self, draft: Pending, payload_bytes: int, *, is_stamped: bool) -> bool:
        """Whether an item needs a new draft.

        Entries without a timestamp take the time of their block, so the first entry with its own
        timestamp starts a new draft.
        """
        return bool(draft.payloads or draft.batches) and (
            draft.payload_bytes + payload_bytes > self.cut_bytes
            or draft.queued_bytes >= self.cut_bytes * 2
            or (is_stamped and draft.timestamps is None)
        )

    def _add_columns(
        self,
        draft: Pending,
        count: int,
        headers: Sequence[EntryHeaders] | None,
        stamps: list[int] | None,
    ) -> None:
        """Extend the draft's header and timestamp columns, keeping one item per entry in each."""
        if draft.headers is not None:
            draft.headers.extend(headers if headers is not None else [()] * count)
        elif headers is not None:
            draft.headers = [*[()] * draft.count, *headers]
        if draft.timestamps is None:
            draft.timestamps = stamps
        elif stamps is not None:
            draft.timestamps.extend(stamps)
        else:
            self.last_timestamp_us = max(self.last_timestamp_us, self._now_us())
            draft.timestamps.extend([self.last_timestamp_us] * count)

    # --- removing drafts ---

    def is_full(self) -> bool:
        """Whether the first draft takes no more entries."""
        if self._left != self._granted:
            self.settle()
        first = self.drafts[0]
        return first is not self._filling or first.payload_bytes >= self.cut_bytes

    def pop(self) -> Pending:
        """Remove and return the first draft, which becomes the next block."""
        draft = self.drafts.popleft()
        if draft is self._filling:
            if self._granted != _CLOSED:
                self.close_fast_path()
            self._filling = None
        return draft

    def put_back(self, drafts: Sequence[Pending]) -> None:
        """Put drafts that did not reach the log back at the front. They keep their seqs."""
        self.drafts.extendleft(reversed(drafts))

    def release(self, draft: Pending) -> None:
        """Free the space of a draft whose entries are durable or have failed."""
        self._bytes -= draft.queued_bytes

    def refuse_all(self, error: BaseException, submissions: Submissions) -> None:
        """Fail all drafts that were never sent to a store. Their seqs will be assigned again."""
        if not self.drafts:
            return
        self.close_fast_path()
        self._next_seq = self.drafts[0].base_seq
        self.last_timestamp_us = self.drafts[0].before_us
        self._filling = None
        while self.drafts:
            draft = self.drafts.popleft()
            self.release(draft)
            draft.fail(error, submissions)


def cost_of(payload_bytes: int, count: int, headers: Sequence[EntryHeaders] | None = None) -> int:
    """Return how many bytes of queue space ``count`` entries use.

    Raises: InvalidRequest: they exceed what a block can hold. Callers learn this before they wait
    for space.
    """
    if count > MAX_BATCH_ENTRIES:
        raise InvalidRequest(f"a batch of {count} entries: at most {MAX_BATCH_ENTRIES}; split it")
    if payload_bytes > MAX_BATCH_BYTES:
        raise InvalidRequest(
            f"a batch of {payload_bytes} bytes: at most {MAX_BATCH_BYTES} (128 MiB); split it"
        )
    size = payload_bytes + ENTRY_OVERHEAD_BYTES * count
    if headers is None:
        return size
    header_bytes = 0
    present: Iterator[EntryHeaders] = filter(None, headers)
    for own in present:
        if isinstance(own, EncodedHeaders):
            header_bytes += len(own.lengths) + len(own.content)
        else:
            for name, value in own:
                header_bytes += len(name) + len(value) + HEADER_OVERHEAD_BYTES
    if header_bytes > MAX_HEADERS_BYTES:
        raise InvalidRequest(
            f"headers of {header_bytes} bytes in one append: at most 64 MiB; use the payload"
        )
    return size + header_bytes


def as_payload(value: object) -> bytes:
    """Return a payload as bytes, copying a mutable buffer so that it cannot change while queued.

    Raises:
        InvalidRequest: not bytes-like, or longer than 64 MiB.
    """
    if type(value) is not bytes:
        if isinstance(value, str):
            raise InvalidRequest("a payload must be bytes-like, not str: encode it first")
        try:
            value = bytes(memoryview(value))  # type: ignore[arg-type]
        except TypeError, BufferError, ValueError:
            raise InvalidRequest(
                f"a payload must be bytes-like, not {type(value).__name__}"
            ) from None
    if len(value) > MAX_PAYLOAD_BYTES:
        raise InvalidRequest(
            f"payload of {len(value)} bytes: at most {MAX_PAYLOAD_BYTES} (64 MiB) are allowed"
        )
    return value


def _taken(entries: Iterable[object]) -> list[bytes | Entry]:
    """Take entries only until they exceed a limit of one batch. Raises: InvalidRequest."""
    found, size, header_bytes = list[bytes | Entry](), 0, 0
    for given in islice(entries, MAX_BATCH_ENTRIES + 1):
        if isinstance(given, Entry):
            size += len(given.payload)
            for name, value in given.headers:
                header_bytes += len(name) + len(value) + HEADER_OVERHEAD_BYTES
            found.append(given)
        else:
            # It is copied before the next is taken, because a generator may reuse its buffer.
            found.append(payload := as_payload(given))
            size += len(payload)
        if size > MAX_BATCH_BYTES or header_bytes > MAX_HEADERS_BYTES:
            break
    else:
        if len(found) <= MAX_BATCH_ENTRIES:
            return found
    raise InvalidRequest(
        f"the first {len(found)} entries are too much for a batch, which has at most "
        f"{MAX_BATCH_ENTRIES} entries, 128 MiB of payloads and 64 MiB of headers; split it"
    )


def columns_of(
    entries: Iterable[bytes | bytearray | memoryview | Entry],
) -> tuple[list[bytes], int, list[Headers] | None, list[int | None] | None]:
    """Split entries into payloads, total size, headers and timestamps.

    For a list of plain bytes, no Python code runs per entry.
    """
    if isinstance(entries, bytes | bytearray | memoryview | str | Entry):
        raise InvalidRequest("append_many takes a list of payloads, not one payload")
    if not isinstance(entries, list | tuple):
        entries = _taken(entries)
    kinds = set(map(type, entries))
    if kinds <= {bytes}:
        size = sum(map(len, entries))
        if size <= MAX_PAYLOAD_BYTES or max(map(len, entries)) <= MAX_PAYLOAD_BYTES:
            return cast("list[bytes]", list(entries)), size, None, None
    if Entry not in kinds:
        payloads = [as_payload(payload) for payload in entries]
        return payloads, sum(map(len, payloads)), None, None
    items = [entry if isinstance(entry, Entry) else Entry(entry) for entry in entries]
    headers = [item.headers for item in items]
    stamps = [None if item.timestamp_us == NO_TIME else item.timestamp_us for item in items]
    payloads = [as_payload(item.payload) for item in items]
    return (
        payloads,
        sum(map(len, payloads)),
        headers if any(headers) else None,
        stamps if any(stamp is not None for stamp in stamps) else None,
    )
