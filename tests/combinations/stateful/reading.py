"""The readers that change nothing. Each one must agree exactly with the reference."""

import asyncio

from tests.combinations.stateful.kafka_client import GROUP_ID, LATEST
from tests.combinations.stateful.reference import (
    ABORTED,
    COMMITTED,
    OPEN,
    Policy,
    Row,
    require,
    require_equal,
)
from tests.combinations.stateful.step import Step, one_of
from tests.combinations.stateful.trial import NAME

import woodpecker as wp
from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.server.console.groups import SHARED_MS

READERS = {}


def reader(check):
    READERS[check.__name__.removeprefix("check_")] = check
    return check


def require_rows(rows, entries, what):
    """The order within a partition matters, and the order between partitions does not."""
    require_equal(sorted(rows, key=lambda row: row.partition), [one.row for one in entries], what)


def require_count(found, entries, what):
    expected = len(entries), sum(len(one.value or b"") for one in entries), True
    require_equal((found.messages, found.bytes, found.is_exact), expected, what)


def policy_of(handle):
    return Policy(handle.retention_age_s or 0, handle.retention_bytes or 0, bool(handle.compaction))


async def consume(part, start="earliest", **options):
    """Read one partition as far as possible without waiting."""
    end = await part.read_point(stable=True)
    return [one async for one in part.consume(start, end=end, **options)]


async def learn_positions(trial, partition):
    """Note the position of each readable message, which must never change."""

    async def check():
        messages, entries = await consume(await trial.handle_of(partition)), partition.readable()
        require_rows([Row.of(one, partition.number) for one in messages], entries, "consume")
        for message, entry in zip(messages, entries, strict=True):
            entry.position = entry.position or message.position
            require_equal(message.position, entry.position, "a message's position")
            reached = message.broadcast.partitions if message.broadcast else ()
            require_equal(partition.number in reached, entry.is_barrier, "being a barrier")

    await trial.compare(check)


@reader
async def check_consume(trial, handle):
    if trial.reference.has_open_transaction:
        # A read of the whole channel would wait for the transaction.
        for partition in trial.reference.partitions:
            await learn_positions(trial, partition)
        return
    entries = trial.reference.readable()
    require_rows([Row.of(one) async for one in handle.consume(end="tail")], entries, "consume")
    batches = handle.consume_batches(end="tail", where=wp.Where(key=b"a"))
    rows = [Row.of(one) async for batch in batches for one in batch]
    require_rows(rows, [one for one in entries if one.key == b"a"], "consume with a filter")
    async with handle.consume_batches(end="tail", credit_bytes=1) as batches:
        rows = [Row.of(one) for one in await anext(batches, [])]
        stored = [position.to_string() for position in await batches.positions()]
    start = [wp.streaming.Position.from_string(text) for text in stored]
    rows += [Row.of(one) async for one in handle.consume(start, end="tail")]
    require_rows(rows, entries, "consume from a position for each partition")


@reader
async def check_times(trial, handle):
    for steps_ago in (3, 12, 100):
        tick, offsets = trial.resolve(steps_ago)
        later = [one for one in trial.reference.readable() if one.offset >= offsets[one.partition]]
        require_count(await handle.count(tick), later, "the count from a time")
        for partition in trial.reference.partitions:
            found = await trial.kafka.list_offset(partition.number, int(tick) // 1000)
            # As in Kafka, the answer may be the offset of an aborted message.
            rest = partition.readable(found) if found >= 0 else []
            require_equal(
                rest, partition.readable(offsets[partition.number]), "ListOffsets by time"
            )
            require(not 0 <= found < partition.start, "ListOffsets names a removed offset", found)


@reader
async def check_catching_up(trial, handle):
    rows, is_held_up = [], trial.reference.has_open_transaction

    async def follow():
        async for message in source:
            await asyncio.sleep(0.001)
            rows.append(Row.of(message))

    async with handle.consume() as source:
        following = asyncio.create_task(follow())
        try:
            await source.catch_up(timeout_s=2 if is_held_up else None)
        except wp.Unavailable as error:
            require(is_held_up, "a reader does not catch up", error)
        else:
            require(not is_held_up, "a reader catches up past an open transaction", rows)
            require_rows(rows, trial.reference.readable(), "a reader that has caught up")
        finally:
            await cancel_and_wait(following)
    if not is_held_up:
        await check_replica(trial, handle)


async def check_replica(trial, handle):
    """Without a snapshot, a replica gets every message or refuses to start."""
    rows, partitions = [], trial.reference.partitions
    try:
        await (await handle.replica(lambda batch: rows.extend(map(Row.of, batch)))).close()
    except wp.OutOfRange as error:
        require(any(one.start for one in partitions), "a replica reports a gap too many", error)
    else:
        # A barrier is applied once, as its copy in the first partition.
        once = [one for one in trial.reference.readable() if not (one.is_barrier and one.partition)]
        require_rows(rows, once, "a replica")
        removed = [one for part in partitions for one in part.entries[: part.start]]
        missed = [one for one in removed if one.state == COMMITTED]
        missed = [one for one in missed if not one.may_have_gone_by_compaction]
        require(not missed, "a replica skips removed messages", missed)


@reader
async def check_gaps(trial, handle):
    for partition in trial.reference.partitions:
        # This moves the start as far as retention wants, and tells the reference.
        await learn_positions(trial, partition)
        for steps_ago in (3, 12, 100):
            tick, offsets = trial.resolve(steps_ago)
            is_refused = False
            try:
                await consume(await trial.handle_of(partition), tick)
            except wp.OutOfRange:
                is_refused = True
            removed = partition.entries[offsets[partition.number] : partition.start]
            missed = [one for one in removed if one.state == COMMITTED]
            missed = [one for one in missed if not one.may_have_gone_by_compaction]
            require(is_refused or not missed, "a reader at a tick skips a gap", missed)
            may_be_removed = partition.start or any(one.may_expire for one in partition.entries)
            require(may_be_removed or not is_refused, "a reader is refused without a gap", tick)
            trial.coverage["refused at a gap"] += is_refused


@reader
async def check_fetch(trial, handle):
    kafka = trial.kafka
    for partition in trial.reference.partitions:
        number, start, stable_end = partition.number, partition.start, partition.stable_end
        require_equal(await kafka.list_offset(number, LATEST), stable_end, "the stable offset")
        if start:
            require_equal(await kafka.read(number, start - 1), None, "a Fetch below the start")
        middle = (start + stable_end) // 2
        rows = await kafka.read(number, middle, max_bytes=500)
        require_equal(rows, [one.row for one in partition.readable(middle)], "a small Fetch")
        # Aborted messages are visible only until they are archived.
        aborted = [one.row for one in partition.entries if one.state == ABORTED]
        rows = await kafka.read(number, start, committed=False) or []
        entries = [one for one in partition.entries if one.is_kept or one.state == OPEN]
        require_rows([row for row in rows if row not in aborted], entries, "read_uncommitted")


@reader
async def check_table(trial, handle):
    table = (await handle.to_arrow().read_all()).select(["partition", "offset", "key", "payload"])
    rows = [Row(*one.values()) for one in table.to_pylist()]
    require_rows(rows, trial.reference.readable(), "the table")


@reader
async def check_count(trial, handle):
    entries = trial.reference.readable()
    require_count(await handle.count(), entries, "the count")
    require_count(
        await handle.trim("latest", dry_run=True, force=True), entries, "a trim's dry run"
    )


@reader
async def check_settings(trial, handle):
    reference, found = trial.reference, await trial.handle()
    require_equal(policy_of(found), reference.policy, "the policy")
    require_equal(found.partitions, len(reference.partitions), "the number of partitions")
    for partition in reference.partitions:
        overdue = reference.overdue(partition, trial.now_s)
        require(not overdue, "messages do not expire", overdue)


@reader
async def check_lags(trial, handle):
    reference = trial.reference
    subscriptions = reference.listed_subscriptions
    found = [(one.name, one.partition, one.where.key) for one in await handle.subscriptions()]
    expected = [
        (name, partition.number, one.key)
        for name, one in subscriptions.items()
        for partition in reference.partitions
    ]
    require_equal(found, expected, "the list of subscriptions")
    for name, subscription in subscriptions.items():
        try:
            lag = await handle.lag(name)
        except wp.OutOfRange as error:
            require(subscription.may_be_overtaken, f"the lag of {name} is out of range", error)
        else:
            require(not subscription.is_overtaken, f"the lag of {name} hides a loss", lag)
            require_count(lag, reference.unread(subscription), f"the lag of {name}")


@reader
async def check_queues(trial, handle):
    reference = trial.reference
    for name, queue in reference.stored_subscriptions.items():
        if queue.is_queue:
            found = await handle.describe_queue(name)
            require_equal((found.running, found.dead), (0, 0), f"the state of {name}")
            # The count may include the offsets that the queue will skip.
            most = sum(
                one not in queue.acked and one.offset >= queue.begins.get(one.partition, 0)
                for partition in reference.partitions
                for one in partition.entries[partition.start :]
            )
            least = len(reference.unread(queue))
            details = f"found {found.waiting}, expected {least} to {most}"
            require(least <= found.waiting <= most, f"the backlog of {name} differs", details)


@reader
async def check_console_messages(trial, handle):
    def require_shown(messages, entries, what):
        found = [(one.partition, one.offset, (one.payload or "").encode()) for one in messages]
        rows = [Row(number, offset, None, value or None) for number, offset, value in found]
        require_equal(rows, [one.row._replace(key=None) for one in entries], what)

    path, messages, start = f"/channels/{NAME}/messages", [], "earliest"
    while start:
        page = await trial.cluster.get(path, all_partitions=True, limit=7, **{"from": start})
        messages += page.messages
        start = None if page.is_end else page.next
    require_shown(messages, trial.reference.readable(), "the console's search")
    for partition in trial.reference.partitions:
        page = await trial.cluster.get(path, partition=partition.number, limit=5)
        require_shown(page.messages, partition.readable()[-5:], "the console's newest page")


@reader
async def check_console_figures(trial, handle):
    reference = trial.reference
    shown = (await trial.cluster.get(f"/channels/{NAME}/partitions")).partitions
    found = [(one.first_offset, one.end_offset, one.has_open_transaction) for one in shown]
    expected = [(one.start, one.end, one.stable_end < one.end) for one in reference.partitions]
    require_equal(found, expected, "the console's list of partitions")
    path = f"/channels/{NAME}/subscriptions"
    quick = shown = (await trial.cluster.get(path)).subscriptions
    # The console counts for a second, which a busy member that is short of memory can exceed.
    if any(one.lag and not one.lag.is_exact for one in quick):
        trial.coverage["a lag that the console shows as a lower bound"] += 1
        shown = (await trial.cluster.get(path, count_for_ms=10_000)).subscriptions
    for name, subscription in reference.listed_subscriptions.items():
        if not subscription.may_be_overtaken:
            found = [
                one.lag.messages if one.lag else one.trouble for one in shown if one.name == name
            ]
            expected = [len(subscription.unread(one)) for one in reference.partitions]
            require_equal(found, expected, f"the console's lag of {name}")
            lags = [one.lag for one in quick if one.name == name]
            for lag, count in zip(lags, expected, strict=True):
                is_right = (
                    lag and lag.messages <= count and (lag.messages == count or not lag.is_exact)
                )
                require(is_right, f"the console's first count of {name} is wrong", lag)


@reader
async def check_group_lag(trial, handle):
    # The console caches its answer for this long.
    await asyncio.sleep(SHARED_MS / 1000)
    groups = [one for one in (await trial.cluster.get("/groups")).groups if one.name == GROUP_ID]
    found = {one.partition: (one.offset, one.messages) for g in groups for one in g.partitions}
    expected = {}
    for partition in trial.reference.partitions:
        if (offset := partition.group_offset) >= 0:
            first = next((one.offset for one in partition.readable(offset)), partition.stable_end)
            expected[partition.number] = offset, partition.end - first
    require_equal(found, expected, "the group's lag")


class Read(Step):
    weight = 5

    reader: str = one_of(*READERS)
    old_handle: bool = one_of(False, True)

    async def run(self, trial):
        handle = await trial.handle(old=self.old_handle)
        await trial.compare(lambda: READERS[self.reader](trial, handle))
        trial.coverage[f"read by {self.reader}"] += 1
