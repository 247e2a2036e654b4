"""How long data stays in the store after it is due, with default settings and on virtual time.

One channel keeps everything. It shares its log with a channel whose messages expire, outgrow their
limit, are deleted or are superseded. Nothing is written after that.
"""

import asyncio
import os
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from tests.kit.sim.stores import Stores, run_on_stores

from woodpecker.errors import Unavailable
from woodpecker.log.rules.ids import Kind
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.standalone import Standalone

MESSAGES = 400
KEPT_EVERY = 20  # one message in so many goes to the channel that keeps everything
KEYS = 4
LONG_S = 600  # by then, messages have been copied into the archive
POLL_S, GIVE_UP_S = 5, 2 * 3600


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """One reason for data to go.

    Attributes:
        options: of the channel whose data goes.
        due_s: how long after the last write the data is due.
        is_deleted: the channel is deleted when that time has come.
        is_limited: the channel may keep a fiftieth of what is written to it.
    """

    what: str
    options: dict[str, Any] = field(default_factory=dict)
    due_s: int = 0
    is_deleted: bool = False
    is_limited: bool = False


CASES = (
    Case(what="expired in the log", options={"retention_age_s": 10}, due_s=10),
    Case(what="expired in the archive", options={"retention_age_s": LONG_S}, due_s=LONG_S),
    Case(what="over-size", is_limited=True),
    Case(what="deleted at once", is_deleted=True),
    Case(what="deleted from the archive", due_s=LONG_S, is_deleted=True),
    Case(what="superseded", options={"compact": True}),
)


def delay_s(mode: Kind, case: Case, size_bytes: int) -> float:
    """Run ``seconds_until_freed`` on new stores. In a running loop, call it in a thread."""
    return run_on_stores(mode, partial(seconds_until_freed, case=case, size_bytes=size_bytes))


async def seconds_until_freed(stores: Stores, case: Case, size_bytes: int) -> float:
    """Write ``size_bytes``, and return how long after being due nine tenths of it are freed.

    Raises: Unavailable: the data was not freed, or the neighbour has lost a message.
    """
    async with stores.connect() as store, Standalone(store) as service, service.connect() as client:
        neighbour = await client.create_channel("neighbour")
        limit = size_bytes // 50 if case.is_limited else None
        channel = await client.create_channel("subject", retention_bytes=limit, **case.options)
        kept = await _write(neighbour, channel, size_bytes // MESSAGES)
        await asyncio.sleep(case.due_s)
        if case.is_deleted:
            await client.delete_channel("subject")
        goal_bytes = sum(map(len, kept)) + size_bytes // 10
        waited_s = 0
        while stores.used_bytes > goal_bytes:
            if waited_s >= GIVE_UP_S:
                raise Unavailable(f"{case.what}: {stores.used_bytes} bytes are never freed")
            await asyncio.sleep(POLL_S)
            waited_s += POLL_S
        if [message.payload async for message in neighbour.consume(end="tail")] != kept:
            raise Unavailable(f"{case.what}: the neighbouring channel has lost messages")
    return waited_s


async def _write(neighbour: Channel, channel: Channel, message_bytes: int) -> list[bytes]:
    """Write to both channels in turn, and return the neighbour's messages."""
    payload, kept = os.urandom(message_bytes), list[bytes]()
    async with neighbour.producer() as keeping, channel.producer() as producer:
        for number in range(MESSAGES):
            await producer.send(payload, key=b"%d" % (number % KEYS))
            if number % KEPT_EVERY == 0:
                kept.append(b"%d" % number + payload)
                await keeping.send(kept[-1])
    return kept
