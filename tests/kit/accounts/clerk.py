"""One client of the workload: a replica, a producer, and a few tasks that share them."""

import asyncio
import itertools
import json
import random
from collections import defaultdict
from collections.abc import Callable
from functools import cache

from tests.kit.accounts.checker import (
    ACCOUNT,
    FAILED,
    NAME,
    OPENING_BALANCE,
    READ_ONLY,
    UNKNOWN,
    WRITTEN,
    Stored,
)

import woodpecker as wp
from woodpecker.streaming import Channel, ChannelReplica, Producer, StreamingClient
from woodpecker.streaming.core.channels.partitioning import partition_of

CHANNEL = "accounts"
FIRST_SHARDS, MOST_SHARDS = 2, 8
ACCOUNTS_OF_A_SHARD, LARGEST_AMOUNT = 3, 90
TASKS, AGAIN_S = 2, 0.3
KINDS = ("transfer", "claim", "rate", "audit")
# These mean that nothing was written. Any other error, except an unknown outcome, is a bug.
HARMLESS = (wp.NotWritten, wp.Overloaded, wp.Unavailable, wp.Conflict, TimeoutError)

Changes = dict[str, int]
Plan = tuple[list[str], Callable[[], Changes]]


class Rejected(Exception):
    """A function's own verdict: the money does not suffice, or the name is taken."""


@cache
def keys_of(shard: int, prefix: str, count: int) -> list[str]:
    """Return keys that stay in one partition, however often the channel is doubled."""
    keys = (f"{prefix}{number}" for number in itertools.count())
    own = (key for key in keys if partition_of(key.encode(), MOST_SHARDS) == shard)
    return list(itertools.islice(own, count))


def stored(message: wp.Message) -> Stored:
    assert message.key is not None
    return Stored(message.key.decode(), *json.loads(bytes(message.payload)))


async def read_all(client: StreamingClient) -> list[list[Stored]]:
    """Return the messages of each partition."""
    channel = await client.open_channel(CHANNEL)
    return [
        [stored(message) async for message in channel.partition(number).consume(end="tail")]
        for number in range(channel.partitions)
    ]


class State:
    def __init__(self) -> None:
        self.versions: dict[str, str] = {}
        self.balances: dict[str, int] = defaultdict(lambda: OPENING_BALANCE)
        self.names = 0

    def apply(self, messages: list[wp.Message]) -> None:
        for key, attempt, amount in map(stored, messages):
            self.versions[key] = attempt
            self.balances[key] += amount
            self.names += key.startswith(NAME)


class Clerk:
    """Notes the rows of ``checker.py``, and ``count WHAT`` for what is worth having happened.

    Args:
        name: no other life of any client has it.
        shards: the groups of accounts in use. The fewer there are, the more calls conflict.
    """

    def __init__(
        self,
        name: str,
        note: Callable[..., None],
        rng: random.Random,
        is_over: Callable[[], bool],
        *,
        pace_s: float,
        shards: tuple[int, ...],
    ) -> None:
        self._name, self._note, self._rng, self._is_over = name, note, rng, is_over
        self._pace_s, self._shards = pace_s, shards
        self._numbers = itertools.count()
        self._state = State()

    async def work(self, client: StreamingClient) -> None:
        """Make calls until it is over. After a restore, begin again with an empty state."""
        while not self._is_over():
            try:
                self._state = State()
                channel = await client.open_channel(CHANNEL)
                async with channel.replica(self._state.apply) as replica:
                    await self._work_with(channel, replica)
            except* wp.OutOfRange:
                self._note("count", "replica ahead of a restore")
            except* wp.Unavailable:
                await asyncio.sleep(AGAIN_S)

    async def _work_with(self, channel: Channel, replica: ChannelReplica) -> None:
        """A new producer keeps the old state, whose bookmark alone must then protect the keys."""
        while not self._is_over():
            try:
                async with channel.producer() as producer, asyncio.TaskGroup() as tasks:
                    for _ in range(TASKS):
                        tasks.create_task(self._keep_calling(replica, producer))
            except* wp.Unavailable, wp.ProducerExpired, wp.Closed:
                await asyncio.sleep(AGAIN_S)

    async def _keep_calling(self, replica: ChannelReplica, producer: Producer) -> None:
        while not self._is_over():
            await asyncio.sleep(self._rng.expovariate(1 / self._pace_s))
            kind = self._rng.choices(KINDS, (5, 3, 2, 1))[0]
            await self._call(replica, producer, kind)

    async def _call(self, replica: ChannelReplica, producer: Producer, kind: str) -> None:
        keys, decide = getattr(self, f"_{kind}")(self._rng.choice(self._shards))
        call, attempts = f"{self._name}/{next(self._numbers)}", list[str]()
        state, changes = self._state, Changes()

        def function() -> list[wp.Message]:
            attempts.append(attempt := f"{call}/{len(attempts)}")
            changes.clear()
            try:
                changes.update(decide())
            finally:
                reads = {key: state.versions.get(key) for key in keys}
                self._note("attempt", call, attempt, reads, list(changes))
            return [
                wp.Message(json.dumps([attempt, amount]).encode(), key=key)
                for key, amount in changes.items()
            ]

        self._note("call", call)
        outcome = UNKNOWN
        try:
            outcome = WRITTEN if await replica.transact(producer, keys, function) else READ_ONLY
        except Rejected:
            outcome = READ_ONLY
        except HARMLESS:
            outcome = FAILED
        except wp.ProducerExpired:
            raise
        except wp.OutcomeUnknown:
            pass
        finally:
            self._note("end", call, outcome)
        self._note("count", f"{kind}: {outcome}")
        if len(attempts) > 1 and outcome == WRITTEN:
            self._note("count", "written after a conflict")
        if outcome == WRITTEN:
            # The replica has applied the write, and perhaps later ones.
            assert all(key in state.versions for key in changes), f"{call} was not applied"
            self._note("progress", self._name)

    def _two_accounts(self, shard: int) -> list[str]:
        return self._rng.sample(keys_of(shard, ACCOUNT, ACCOUNTS_OF_A_SHARD), 2)

    def _transfer(self, shard: int) -> Plan:
        payer, payee = keys = self._two_accounts(shard)
        amount = self._rng.randint(1, LARGEST_AMOUNT)

        def decide() -> Changes:
            if self._state.balances[payer] < amount:
                raise Rejected
            return {payer: -amount, payee: amount}

        return keys, decide

    def _claim(self, _shard: int) -> Plan:
        """All clients want the first name that is free in their own state, or the one before."""
        name = f"{NAME}{max(0, self._state.names - (self._rng.random() < 0.2))}"

        def decide() -> Changes:
            if name in self._state.versions:
                raise Rejected
            return {name: 0}

        return [name], decide

    def _rate(self, shard: int) -> Plan:
        """Write a key that depends on two others, which only the declared reads protect."""
        [rating] = keys_of(shard, "rating-", 1)
        return self._two_accounts(shard), lambda: {rating: 0}

    def _audit(self, shard: int) -> Plan:
        return keys_of(shard, ACCOUNT, ACCOUNTS_OF_A_SHARD), Changes
