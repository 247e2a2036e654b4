"""The processes of a bank that keeps its accounts in a channel: its writers, and each replica.

Run as ``bank_clients ROLE HISTORY MUTANT ADDRESS...``. SIGUSR1 ends the writers. The other roles
are nodes of the replicas "memory" and "files", which have no access to the store.

A transfer has two legs, a debit and a credit. Each *lane* of the writers makes one transfer after
the other and numbers their legs, so a replica can tell a lost, repeated or reordered leg. A lane
changes its shard only where a replica promises to keep the order: at a barrier, or to a partition
that has just been added. It also keeps replacing and deleting a *card* in its shard, which gives
compaction something to remove. The history has these rows:

    acknowledged LANE LEGS POSITION AT  partitions COUNT
    backup                              restore
    progress CLIENT BEGAN               count WHAT
    broken RULE TEXT                    final ROLE STATE
    writers ended                       repair
    trap ROLE PHASE                     trapped ROLE PHASE
"""

import asyncio
import itertools
import json
import os
import random
import shutil
import signal
import sqlite3
import sys
import time
from contextlib import AsyncExitStack, closing

from tests.kit.rig.client import is_doomed, new_name
from tests.kit.rig.history import History
from tests.kit.rig.plan import PATIENCE_S

import woodpecker as wp
from woodpecker.streaming.client.replicas.member_part_store import MemberPartStore

CHANNEL, WRITERS, MEMORY, FILES = "transfers", "writers", "memory", "files"
SAVING, UPLOADING, LOADING = "saving", "uploading", "loading"
BALLAST_BYTES = 400 << 10  # a smaller state would fit into its head, and need no objects
CARD = b"card "
ACCOUNTS, OPENING_BALANCE, LANES = 48, 1_000, 4
SNAPSHOT_EVERY, MAX_AGE_S, NEWEST = 80, 0.5, 200
PACE_S, GLANCE_S = 0.1, 0.02
READS = ("catch_up", "max_age", "wait_for")
_BALLAST = random.Random(0).randbytes(BALLAST_BYTES)
MUTANTS = ("apply_across_awaits", "plain_broadcasts", "no_waiting")


class _OnPurpose(Exception):
    """Aborts a transaction between its debit and its credit."""


class Lane:
    def __init__(self, client, history, mutant, stack):
        self._client, self._history, self._mutant, self._stack = client, history, mutant, stack
        self._name, self._legs, self._producers = new_name(), 0, {}
        self._transactions = itertools.count()
        self._shards = history.highest("partitions")
        self._shard = random.randrange(self._shards)

    async def run(self, number, ending):
        ways = [self._in_a_transaction, self._in_a_batch, self._in_a_transaction, self._by_barrier]
        while not ending.is_set():
            began_s = time.monotonic()
            for way in random.sample(ways, len(ways)):
                if (shards := self._history.highest("partitions")) > self._shards:
                    await self._move_to_added(shards)
                position = await way()
                self._legs += 2
                row = self._name, self._legs, position.to_string(), time.monotonic()
                self._history.note("acknowledged", *row)
                await asyncio.sleep(random.uniform(0, 2 * PACE_S))
            self._history.note("progress", f"lane {number}", began_s)

    async def _move_to_added(self, shards):
        """Only equal keys keep their order from one partition to another."""
        key = f"{self._name} moves to {shards}"
        await (await self._producer()).send(_encoded([]), key=key)
        self._shard, self._shards = self._shard + self._shards, shards
        await (await self._producer()).send(_encoded([]), key=key)

    def _card(self):
        return CARD + f"{self._name} {self._shard}".encode()

    def _transfer(self, to_shard):
        amount = random.randint(1, 100)
        return [
            [
                self._name,
                self._legs + at,
                shard,
                random.randrange(shard, ACCOUNTS, self._shards),
                by,
            ]
            for at, (shard, by) in enumerate([(self._shard, -amount), (to_shard, amount)])
        ]

    async def _producer(self):
        if self._shard not in self._producers:
            part = (await self._client.open_channel(CHANNEL)).partition(self._shard)
            self._producers[self._shard] = await self._stack.enter_async_context(part.producer())
        return self._producers[self._shard]

    async def _in_a_transaction(self):
        producer = await self._producer()
        while True:
            debit, credit = self._transfer(self._shard)
            try:
                async with producer.transaction() as transaction:
                    await transaction.send(_message(debit))
                    await transaction.send(b"%d" % self._legs, key=self._card())
                    if is_doomed(next(self._transactions)):
                        raise _OnPurpose
                    await transaction.send(_message(credit))
            except _OnPurpose, wp.Aborted:
                self._history.note("count", "transactions aborted")
            else:
                self._history.note("count", "transactions committed")
                return transaction.position

    async def _in_a_batch(self):
        producer = await self._producer()
        await producer.delete(self._card())
        _, last = await producer.send_many([*map(_message, self._transfer(self._shard))])
        return last

    async def _by_barrier(self):
        other = random.choice([one for one in range(self._shards) if one != self._shard])
        positions = await self._client.broadcast(
            [CHANNEL],
            _encoded(self._transfer(other)),
            barrier=self._mutant != "plain_broadcasts",
            key=random.choice([None, f"{self._name}-{self._legs}"]),
        )
        self._history.note("count", "barriers")
        self._shard = other
        return random.choice(list(positions.values()))


def _encoded(legs):
    return json.dumps(legs).encode()


def _message(leg):
    """Its key is unique, so that compaction keeps it."""
    return wp.Message(_encoded([leg]), key=f"{leg[0]} {leg[1]}")


async def write(client, history, mutant):
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, (ending := asyncio.Event()).set)
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        for number in range(LANES):
            tasks.create_task(Lane(client, history, mutant, stack).run(number, ending))
    history.note("writers ended")


class Promised:
    """Follows the history's acknowledged transfers, and forgets those that a restore may have lost."""

    def __init__(self, history):
        self._history, self._found, self._rows_seen, self._at_backup = history, [], 0, 0

    def now(self):
        for kind, *values in self._history.in_order()[self._rows_seen :]:
            self._rows_seen += 1
            if kind == "acknowledged":
                self._found.append(values)
            elif kind == "backup":
                self._at_backup = len(self._found)
            elif kind == "restore":
                del self._found[self._at_backup :]
        return self._found


class Books:
    """The state of one node in memory, and the queries that check it."""

    def __init__(self, role, history, mutant):
        self._role, self._history, self._mutant = role, history, mutant
        self._balances, self._legs, self._cards = [OPENING_BALANCE] * ACCOUNTS, {}, {}
        self._broken, self._promised = set(), Promised(history)

    def _check(self, is_so, rule, text):
        if not is_so and rule not in self._broken:
            self._broken.add(rule)
            self._history.note("broken", rule, f"{self._role}: {text}")

    def _check_sum(self, when):
        lacking = ACCOUNTS * OPENING_BALANCE - sum(self._balances)
        self._check(not lacking, "sum", f"the sum is off by {lacking} {when}")

    def _book(self, message):
        if (message.key or b"").startswith(CARD):
            self._cards[message.key.decode()] = int(message.payload or 0)
            if message.is_tombstone:
                del self._cards[message.key.decode()]
            return
        is_barrier = message.broadcast and message.broadcast.is_barrier
        for lane, number, shard, account, amount in json.loads(bytes(message.payload)):
            if is_barrier or shard == message.partition:
                due = self._legs.get(lane, 0)
                text = f"lane {lane} has leg {number} instead of {due} at {message.position}"
                self._check(number == due, "order", text)
                self._legs[lane] = number + 1
                self._balances[account] += amount

    def apply(self, messages):
        for message in messages:
            self._book(message)
        # Any task may run now, so this is what the unluckiest query would find.
        self._check_sum("after a list")

    async def apply_across_awaits(self, messages):
        for message in messages:
            self._book(message)
            await asyncio.sleep(GLANCE_S)

    @property
    def _state(self):
        return [self._balances, self._legs, self._cards]

    def _take(self, encoded, where):
        self._balances, self._legs, self._cards = json.loads(encoded)
        self._check_sum(where)

    def options(self):
        apply = self.apply_across_awaits if self._mutant == "apply_across_awaits" else self.apply
        return {"apply": apply, "name": MEMORY, "save": self.save, "load": self.load}

    def save(self, file):
        file.write(_encoded(self._state) + b"\n")
        self.stop_if_trapped(SAVING)
        file.write(random.randbytes(BALLAST_BYTES))
        self._history.note("count", "snapshots saved")

    def load(self, file):
        self._take(file.readline(), "in a snapshot")
        self.stop_if_trapped(LOADING)
        self._check(len(file.read()) == BALLAST_BYTES, "snapshots", "its ballast is incomplete")
        self._history.note("count", "snapshots loaded into memory")

    def stop_if_trapped(self, phase):
        """Freeze here if the scenario wants to kill this node in this phase."""
        history, trap = self._history, (self._role, phase)
        if len(history.rows("trap", *trap)) > len(history.rows("trapped", *trap)):
            history.note("trapped", *trap)
            os.kill(os.getpid(), signal.SIGSTOP)

    async def glance(self, replica):
        """Query without waiting for anything."""

        def setbacks():
            return len(self._history.rows("restore") + self._history.rows("repair"))

        before = setbacks()
        while True:
            self._check_sum("in a query")
            # Both take away the lease of a save that is under way.
            if error := replica.snapshot_error:
                self._check(setbacks() > before, "snapshots", repr(error))
            await asyncio.sleep(GLANCE_S)

    async def read(self, replica, how):
        history = self._history
        while True:
            await asyncio.sleep(random.uniform(0, 2 * PACE_S))
            restores = len(history.rows("restore"))
            # A lane's transfers are applied in order, so the newest ones stand for the others.
            due, began_s = self._promised.now()[-NEWEST:], time.monotonic()
            if how == "wait_for":
                due = due[-1:]
            elif how == "max_age":
                due = [one for one in due if one[-1] < began_s - MAX_AGE_S]
            try:
                await self._wait(replica, how, due)
            except wp.OutOfRange:
                if len(history.rows("restore")) == restores:
                    raise
            # A read that began before a restore may ask for what was lost.
            if due and len(history.rows("restore")) == restores:
                self._check_read(how, due)
                history.note("count", "consistent reads")
                history.note("progress", f"{self._role} {how}", due[-1][-1])

    async def _wait(self, replica, how, due):
        if self._mutant == "no_waiting":
            return
        if how != "wait_for":
            await replica.catch_up(max_age_s=MAX_AGE_S if how == "max_age" else None)
        elif due:
            await replica.wait_for(wp.streaming.Position.from_string(due[0][2]))

    def _check_read(self, how, due):
        self._check_sum(f"after {how}")
        missed = [one for one in due if self._legs.get(one[0], 0) < one[1]]
        self._check(not missed, "missed write", f"{how} misses {len(missed)}, from {missed[:1]} on")

    async def report(self, replica):
        while not self._history.rows("writers ended"):
            await asyncio.sleep(PACE_S)
        await replica.catch_up()
        self._check_read("the last catch_up", self._promised.now())
        self._history.note("final", self._role, self._state)


class BooksInFiles(Books):
    """Commits each list to SQLite with its bookmark. A file that never changes lies beside that."""

    def __init__(self, role, history, mutant):
        super().__init__(role, history, mutant)
        self._home = history.path.with_name(role) / "state"
        self._database, self._ballast = self._home / "books.sqlite", self._home / "ballast"
        self._bookmark = None
        self._home.mkdir(parents=True, exist_ok=True)
        if self._database.exists():
            self._read("in the files")

    def _connect(self):
        database = sqlite3.connect(self._database)
        database.execute("pragma synchronous = off")  # only the process is killed
        database.execute("create table if not exists books (id primary key, state, bookmark)")
        return closing(database)

    def _read(self, where):
        with self._connect() as database:
            for state, self._bookmark in database.execute("select state, bookmark from books"):
                self._take(state, where)

    def options(self):
        uses = {"checkpoint": self.checkpoint, "restore": self.restore, "resume": self._bookmark}
        return {"apply": self.apply, "name": FILES, "folder": self._home / "snapshots", **uses}

    def apply(self, messages):
        if self._bookmark is not None:
            self._history.note("count", "nodes resumed from their files")
            self._bookmark = None
        super().apply(messages)
        with self._connect() as database, database:
            row = _encoded(self._state), messages.bookmark
            database.execute("replace into books values (0, ?, ?)", row)

    def checkpoint(self, path):
        if not self._ballast.exists():
            (new := self._home / "new").write_bytes(_BALLAST)
            new.replace(self._ballast)
        os.link(self._ballast, path / self._ballast.name)
        self.stop_if_trapped(SAVING)
        with self._connect():
            shutil.copy(self._database, path)
        self._history.note("count", "snapshots saved")

    def restore(self, path):
        self._database.unlink(missing_ok=True)
        self.stop_if_trapped(LOADING)
        is_whole = (path / self._ballast.name).read_bytes() == _BALLAST
        self._check(is_whole, "snapshots", "its ballast has changed")
        shutil.copy(path / self._database.name, self._home / "new").replace(self._database)
        self._read("in a snapshot")
        self._bookmark = None
        self._history.note("count", "snapshots loaded into files")


def _trap_uploads(books):
    """Let a node freeze when an object is stored that no snapshot names yet."""
    put = MemberPartStore.put

    async def put_and_look(*arguments):
        await put(*arguments)
        books.stop_if_trapped(UPLOADING)

    MemberPartStore.put = put_and_look


async def follow(client, role, history, mutant):
    books = (BooksInFiles if role.startswith(FILES) else Books)(role, history, mutant)
    channel = await client.open_channel(CHANNEL)
    _trap_uploads(books)
    async with (
        channel.replica(**books.options(), snapshot_every=SNAPSHOT_EVERY, trim=True) as replica,
        asyncio.TaskGroup() as tasks,
    ):
        reads = [books.read(replica, how) for how in READS]
        for work in (books.glance(replica), books.report(replica), *reads):
            tasks.create_task(work)


async def main(role, path, mutant, *addresses):
    history = History(path)
    async with wp.streaming.connect(addresses, timeout_s=PATIENCE_S) as client:
        if role == WRITERS:
            await write(client, history, mutant)
        else:
            await follow(client, role, history, mutant)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
