"""Reads the busy topic after a run, and compares it with what the producers were told."""

import asyncio
from collections import Counter
from collections.abc import Mapping
from contextlib import closing, suppress

from woodpecker.base.host.machine import now
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.bench.error_codes import check
from woodpecker.bench.fleet.connection import Client
from woodpecker.bench.fleet.consumer import BATCH, follow
from woodpecker.bench.fleet.plan import BUSY, STAMP, Site, body_of
from woodpecker.bench.report import FAILED, Row
from woodpecker.errors import Unavailable
from woodpecker.kafka.wire.records_api import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
)

PATIENCE_S, AGAIN_S = 120.0, 0.1
LATEST = -1
_ONE = ord("1")


class Comparison:
    """Finds messages that are lost, duplicated, reordered, changed or never sent.

    ``acked`` has for each producer and sequence the digit 1 or 0. A message that was not
    acknowledged may be missing, but the other rules also hold for it.
    """

    def __init__(self, acked: Mapping[int, bytes], text: bytes, size_bytes: int) -> None:
        self.read = 0
        self._acked, self._text, self._size_bytes = acked, text, size_bytes
        self._seen = {producer: bytearray(b"0" * len(one)) for producer, one in acked.items()}
        self._newest: dict[int, dict[int, int]] = {}  # by partition and producer
        self._counts = Counter[str]()
        self._examples: dict[str, str] = {}

    def take(
        self, partition: int, records: bytes, batches: list[tuple[int, int, int, int]]
    ) -> None:
        """Compare the next batches of a partition."""
        size, newest = self._size_bytes, self._newest.setdefault(partition, {})
        for first, count, start, _ in batches:
            self.read += count
            at = start + BATCH.size
            for offset in range(first, first + count):
                # The general parser would take minutes for the millions of batches of a run.
                length = shift = 0
                while (byte := records[at]) & 0x80:
                    length, shift, at = length | (byte & 0x7F) << shift, shift + 7, at + 1
                at += 1 + ((length | byte << shift) >> 1)
                # A record ends with its value and the count of its headers.
                if fault := self._fault_of(records[at - 1 - size : at - 1], newest):
                    self._note(fault, f"offset {offset} of partition {partition}")

    def faults(self) -> list[str]:
        """Return what is wrong, after everything has been read."""
        for producer, acked in self._acked.items():
            if (seen := self._seen[producer]) != acked:
                for sequence, digit in enumerate(acked):
                    if digit > seen[sequence]:
                        self._note("lost", f"sequence {sequence} of producer {producer}")
        return [
            f"{n:,} {fault}, such as {self._examples[fault]}" for fault, n in self._counts.items()
        ]

    def _fault_of(self, value: bytes, newest: dict[int, int]) -> str:
        if len(value) != self._size_bytes:
            return "changed"
        producer, sequence, _ = STAMP.unpack_from(value)
        if sequence >= len(seen := self._seen.get(producer, bytearray())):
            return "never sent"
        if seen[sequence] == _ONE:
            return "duplicated"
        seen[sequence] = _ONE
        if sequence < newest.get(producer, 0):
            return "out of order"
        newest[producer] = sequence
        is_same = value.endswith(body_of(self._text, producer, sequence, self._size_bytes))
        return "" if is_same else "changed"

    def _note(self, fault: str, example: str) -> None:
        self._counts[fault] += 1
        self._examples.setdefault(fault, example)


async def compare(site: Site, comparison: Comparison) -> Row:
    """Read the topic to its end, and return the verdict. Raises: Unavailable: it cannot be read."""
    begun = now()
    with closing(Client(site, BUSY)) as client:
        ends = await _ends(client)
        positions = dict.fromkeys(ends, 0)
        following = asyncio.create_task(follow(client, positions, comparison.take))
        try:
            read, until = 0, now() + PATIENCE_S
            while any(positions[partition] < end for partition, end in ends.items()):
                if (await asyncio.wait([following], timeout=AGAIN_S))[0]:
                    following.result()
                if comparison.read > read:
                    read, until = comparison.read, now() + PATIENCE_S
                elif now() > until:
                    raise Unavailable(
                        f"the check got only {read:,} of {sum(ends.values()):,} messages"
                    )
        finally:
            await cancel_and_wait(following)
    faults = "; ".join(comparison.faults())
    note = "every acknowledged message was read once, unchanged and in order"
    figures = {"compared": comparison.read, "seconds": now() - begun}
    return Row(name="check", figures=figures, note=FAILED + faults if faults else note)


async def _ends(client: Client) -> dict[int, int]:
    until = now() + PATIENCE_S
    while now() < until:
        with suppress(Unavailable):
            leaders, ends = await client.leaders(), {}
            for leader in set(leaders):
                partitions = [
                    ListOffsetsPartition(partition_index=partition, timestamp=LATEST)
                    for partition, one in enumerate(leaders)
                    if one == leader
                ]
                request = ListOffsetsRequest(
                    topics=[ListOffsetsTopic(name=BUSY, partitions=partitions)]
                )
                (topic,) = (await (await client.connection("fetch", leader)).ask(request)).topics
                for found in topic.partitions:
                    check(found.error_code)
                    ends[found.partition_index] = found.offset
            return ends
        await asyncio.sleep(AGAIN_S)
    raise Unavailable(
        f"the server did not tell the topic's end within {PATIENCE_S:g} s of the load"
    )
