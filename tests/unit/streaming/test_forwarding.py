"""A split log forwards for clients that know nothing of splits.

The channels "root", "child" and "grandchild" begin in p0, and end in the logs that they are named
after. tests/integration/releases/test_released_splits.py runs the real released client.
"""

import asyncio
import random
from dataclasses import replace

import pytest
from tests.kit.stream_sim.old_clients import OldDialer
from tests.kit.stream_sim.town import SlotDialer
from tests.seeds import seeds
from tests.unit.kafka.acl_kit import acls
from tests.unit.streaming.node.test_freeing import NOTHING
from tests.unit.streaming.split_kit import run_cluster
from tests.unit.streaming.test_colon_names import read, send
from tests.unit.streaming.test_producer_names import key_of

from woodpecker.errors import Fenced, InvalidRequest, OutOfRange, Unavailable
from woodpecker.streaming import frames, requests
from woodpecker.streaming.auth.authorizer import INSIDE, Principal
from woodpecker.streaming.client.connection.calls import ask_owner
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Grant, Right, Who
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.core.txn.participant import closed_number
from woodpecker.streaming.metadata.access import AccessRecords

pytestmark = pytest.mark.deep

NAMES = ("root", "child", "grandchild")
CHILD, GRANDCHILD = "p5000", "p5001"


async def old_handles(cluster, principal=INSIDE):
    for name in NAMES:
        await cluster.client.create_channel(name, exist_ok=True)
    await cluster.grow()
    dialer = OldDialer(SlotDialer(cluster.town, "old", principal))
    client = await cluster.town.client(cluster.application, dialer=dialer).open()
    return [await client.open_channel(name) for name in NAMES]


async def split_twice(cluster):
    _, child, grandchild = [await cluster.client.open_channel(name) for name in NAMES]
    await cluster.split("p0", n1=[child.vcid, grandchild.vcid])
    await cluster.split(CHILD, n2=[grandchild.vcid])


async def idle_handles(cluster):
    handles = await old_handles(cluster)
    await split_twice(cluster)
    assert {one.pchannel for one in handles} == {"p0"}
    return handles


def reconnect(cluster):
    for machine in cluster.machines.values():
        cluster.town.streams.snap("old", machine.name)


def parent_of(cluster):
    return cluster.client.environment.dialer.endpoint(cluster.leaders["p0"].context.node)


async def move(cluster, pchannel, node):
    await cluster.ask(requests.Move(pchannel=pchannel, node=node))
    await cluster.settle()


def test_requests_and_orders_for_a_moved_channel_reach_its_holder():
    async def scenario(cluster):
        *_, channel = await idle_handles(cluster)
        fold = cluster.leaders[GRANDCHILD].sequencer.fold
        await send(channel, b"trimmed")
        await channel.trim(before=await channel.read_point())
        await cluster.client.broadcast(NAMES, b"all", key="k")
        async with channel.subscribe("reader") as reader:
            message = await anext(reader)
            await reader.ack(message)
        assert message.payload == b"all"
        assert (await channel.lag("reader")).messages == 0
        await cluster.client.delete_channel(channel.name)
        assert channel.vcid in fold.deleted

    run_cluster(scenario)


def test_markers_are_confirmed_only_when_all_holders_have_them():
    async def scenario(cluster):
        vcids = [one.vcid for one in await idle_handles(cluster)]
        markers = requests.WriteTxnMarkers(
            pchannel="p0", producer=7, number=3, is_commit=True, vcids=vcids
        )
        cluster.kill("n2")
        await parent_of(cluster).call(markers, timeout_ms=60_000)
        folds = [cluster.leaders[log].sequencer.fold for log in ("p0", CHILD, GRANDCHILD)]
        assert [closed_number(*pair, 7) for pair in zip(folds, vcids, strict=True)] == [3] * 3

    run_cluster(scenario)


def test_a_name_fences_in_every_log_before_its_first_batch():
    async def scenario(cluster):
        *_, channel = await old_handles(cluster)
        previous = await channel.producer("billing").open()
        await previous.send(b"first")
        await split_twice(cluster)
        direct = await cluster.client.open_channel(channel.name)
        for number, handle in enumerate((channel, channel, direct, channel)):
            await previous.send(b"%d" % number)
            producer = await handle.producer("billing").open()
            if number % 2:
                reconnect(cluster)
                await asyncio.sleep(1)
            with pytest.raises(Fenced):
                await previous.send(b"late")
            previous = producer
        assert await read(channel) == [b"first", b"0", b"1", b"2", b"3"]

    run_cluster(scenario)


def test_a_transaction_that_committed_in_a_child_is_never_reported_as_aborted():
    async def scenario(cluster):
        async def state(log, session, number, **other):
            request = requests.DescribeTransaction(
                pchannel=log, producer=session.producer, epoch=session.epoch, txn_number=number
            )
            env = cluster.client.environment
            return (await ask_owner(env, log, replace(request, **other), "describe")).state

        *_, channel = await old_handles(cluster)
        before = await channel.producer("billing").open()
        async with before.transaction() as transaction:
            await transaction.send(b"a")
            await before.flush()
            await split_twice(cluster)
        after = await channel.producer("billing").open()
        async with after.transaction(keep_alive_s=1) as transaction:
            await transaction.send(b"b")
            await after.flush()
            await asyncio.sleep(3)
        await channel.producer("billing").open()
        for log in ("p0", CHILD, GRANDCHILD):
            for producer in (before, after):
                assert await state(log, producer.session, 0) == "committed"
                assert await state(log, producer.session, 1) == "aborted"
        assert await state("p0", after.session, 0, producer="billing") == "forgotten"

    run_cluster(scenario)


def test_the_progress_of_one_log_does_not_move_the_consumers_of_another():
    async def scenario(cluster):
        handles = await idle_handles(cluster)
        consumers = [one.consume() for one in handles]
        for turn in range(3):
            for channel, consumer in zip(handles, consumers, strict=True):
                # Each log in turn gets far ahead of the others.
                payloads = [b"%d" % turn] * (30 * (turn + 1) if channel is handles[turn] else 1)
                async with channel.producer() as producer:
                    await producer.send_many(payloads)
                assert [(await anext(consumer)).payload for _ in payloads] == payloads
            await asyncio.sleep(1.5)
            reconnect(cluster)

    run_cluster(scenario)


def test_a_position_with_the_later_term_of_the_parent_can_be_read():
    async def scenario(cluster):
        _, channel, _ = await idle_handles(cluster)
        for node in ("n1", "n0"):
            await move(cluster, "p0", node)
        async with channel.producer() as producer:
            position = await producer.send(b"x")
        assert position.term > cluster.leaders[CHILD].term
        assert (await anext(channel.consume(position))).payload == b"x"

    run_cluster(scenario)


async def lose_open_segment(cluster, pchannel):
    async def gone(self, ref, *, token):
        raise Unavailable("the disk is gone")

    async def nothing(self, ref, *, token):
        return NOTHING

    async with cluster.store() as store:
        log = await store.open_log(f"stream.{pchannel}")
        manifest = await store.environment.catalog.read(log.name)
        segments = type(store.environment.store_of(manifest, manifest.open_segment))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(segments, "recover", gone)
            patch.setattr(segments, "salvage", nothing)
            await log.recover(accept_loss=True)


def test_a_lost_position_with_the_later_term_of_the_parent_is_refused():
    async def scenario(cluster):
        _, channel, _ = await old_handles(cluster)
        await cluster.split("p0", n2=[channel.vcid])
        for node in ("n1", "n2"):
            await move(cluster, CHILD, node)
        for node in ("n1", "n0") * 2:
            await move(cluster, "p0", node)
        async with channel.producer() as producer:
            *_, lost = [await producer.send(b"lost") for _ in range(5)]
        assert lost.term > cluster.leaders[CHILD].term

        cluster.kill("n2")
        await lose_open_segment(cluster, CHILD)
        await cluster.grow()
        for _ in range(10):
            await send(channel, b"new")
        with pytest.raises(OutOfRange, match="lost its newest entries") as refused:
            await anext(channel.consume(lost.after()))
        rest = channel.consume(refused.value.earliest, end="tail")
        assert [message.payload async for message in rest] == [b"new"] * 10
        # The simulator reports the loss that this test has caused.
        assert cluster.town.failures.pop().rule == "I1"

    run_cluster(scenario)


def test_a_lost_child_does_not_disturb_the_workers_of_other_logs():
    async def scenario(cluster):
        root, child, _ = await idle_handles(cluster)
        await send(root)
        async with (
            root.subscribe("jobs", shared=True) as staying,
            child.subscribe("jobs", shared=True) as following,
        ):
            held = await anext(staying)
            direct = await cluster.client.open_channel("root")
            async with direct.subscribe("jobs", shared=True) as rival:
                taking = asyncio.ensure_future(anext(rival))
                await move(cluster, CHILD, "n2")
                await send(child, b"y")
                assert (await anext(following)).payload == b"y"
                assert taking.cancel()
            await staying.ack(held)

    run_cluster(scenario)


def test_an_unreachable_child_does_not_slow_the_producers_that_write_to_the_parent():
    async def scenario(cluster):
        root, child, _ = await idle_handles(cluster)
        # The coordinator on n0 must still reach the child, or it would move it.
        await cluster.ask(requests.SetPolicy(balance=False))
        await move(cluster, "p0", "n2")
        network, way = cluster.town.streams, [cluster.machines[n].name for n in ("n2", "n1")]
        async with root.producer() as producer:
            await producer.send(b"x")
            network.hold(*way)
            network.snap(*way)
            waiting = asyncio.ensure_future(send(child))
            for _ in range(4):
                await asyncio.sleep(2.1)
                await asyncio.wait_for(producer.send(b"x"), 0.5)
            assert not waiting.done()
            network.release(*way)
            await waiting
        assert await read(child) == [b"x"]

    run_cluster(scenario)


def test_streams_leave_a_frozen_child_when_it_is_replaced():
    async def scenario(cluster):
        *_, channel = await idle_handles(cluster)
        async with channel.producer() as producer, channel.consume() as consumer:
            for payload in (b"a", b"b"):
                await producer.send(payload)
                assert (await anext(consumer)).payload == payload
                cluster.machines["n2"].process.stop()

    run_cluster(scenario)


def test_the_holder_checks_the_callers_user_and_host():
    async def scenario(cluster):
        access = AccessRecords(cluster.records, cluster.town.runtime)
        given = acls("ann", "allow all topic * 10.0.0.1; allow describe topic *; allow all group *")
        await access.change(lambda rules: users.with_acls(users.with_user(rules, "ann"), given))
        await access.wait_until_known()
        allowed, other = [
            (await old_handles(cluster, Principal(who=Who(user="ann"), host=host)))[2]
            for host in ("10.0.0.1", "10.0.0.2")
        ]
        await split_twice(cluster)
        await send(allowed)
        for attempt in (
            lambda: send(other),
            lambda: read(other),
            lambda: other.trim(before=1),
            lambda: other.subscribe("jobs", shared=True).open(),
        ):
            with pytest.raises(InvalidRequest, match="ann may not"):
                await attempt()
        assert await read(allowed) == [b"x"]

    run_cluster(scenario)


def test_a_subscription_keeps_its_owner_in_a_child():
    async def scenario(cluster):
        access, reading = (
            AccessRecords(cluster.records, cluster.town.runtime),
            [Grant(right=Right.READ)],
        )
        for user in ("ann", "bob"):
            await access.add_key(user, grants=reading, with_key=False)
        ann, bob = [
            (await old_handles(cluster, Principal(who=Who(user=user))))[2]
            for user in ("ann", "bob")
        ]
        async with ann.subscribe("mail"), ann.subscribe("jobs", shared=True):
            pass
        await split_twice(cluster)
        for name in ("mail", "jobs"):
            with pytest.raises(InvalidRequest, match="belongs to another user"):
                await bob.reset_subscription(name, "latest")
            await ann.delete_subscription(name)

    run_cluster(scenario)


async def converse(cluster, *sent, splits=0):
    """Send frames on a Produce stream without waiting, close it, and return all answers."""
    leader, stream = cluster.leaders["p0"], parent_of(cluster).produce()
    hello = frames.ProduceHello(
        pchannel="p0", term=leader.term, incarnation=leader.context.incarnation, splits=splits
    )
    for frame in (hello, *sent, frames.Close()):
        await stream.send(frame)
    answers = []
    while not isinstance(frame := await stream.receive(), frames.Closed):
        answers.append(frame.refusal.kind if hasattr(frame, "refusal") else type(frame))
    return answers[1:]


def batch(channel, sequence):
    messages = frames.Messages(payloads=[b"x"])
    return frames.Batch(session=1, sequence=sequence, vcid=channel.vcid, messages=messages)


def test_a_hand_written_client_gets_every_answer_in_order_before_the_close():
    async def scenario(cluster):
        root, _, moved = await idle_handles(cluster)
        attach = frames.Attach(session=1, producer="w")
        sent = batch(moved, 0), attach, batch(moved, 0), batch(root, 1), batch(moved, 1)
        expected = [ErrorCode.INVALID, frames.Attached, frames.Ack, ErrorCode.EXPIRED, frames.Ack]
        assert await converse(cluster, *sent) == expected
        assert (await read(root), await read(moved)) == ([], [b"x"] * 2)
        routed = replace(attach, vcid=moved.vcid)
        assert await converse(cluster, routed) == [frames.Attached]
        assert await converse(cluster, routed, splits=1) == [ErrorCode.MOVED]

    run_cluster(scenario)


def test_a_parent_that_leaves_does_not_claim_that_forwarded_batches_were_answered():
    async def scenario(cluster):
        _, child, _ = await idle_handles(cluster)
        await send(child)
        cluster.town.streams.delay_ms = (50, 50)
        attach = frames.Attach(session=1, producer="w", vcid=child.vcid)
        talking = asyncio.ensure_future(converse(cluster, attach, batch(child, 0)))
        fold = cluster.leaders[CHILD].sequencer.fold
        written = fold.offsets[child.vcid]
        while fold.offsets[child.vcid] == written:
            await asyncio.sleep(0.01)
        cluster.town.streams.hold(cluster.machines["n1"].name, cluster.machines["n0"].name)
        await asyncio.sleep(0.1)
        cluster.town.streams.delay_ms = (0, 0)
        await cluster.ask(requests.Move(pchannel="p0", node="n2"))
        with pytest.raises(Refused, match="unknown"):
            await talking

    run_cluster(scenario)


@pytest.mark.parametrize("seed", seeds(1))
def test_nothing_is_lost_or_doubled_while_streams_break_and_members_die(seed):
    chance = random.Random(seed)

    async def write(channel, faults):
        count = 0
        while not faults.done():
            async with channel.producer(chance.choice([None, channel.name])) as producer:
                for _ in range(chance.randrange(1, 12)):
                    await producer.send(b"%d" % count)
                    async with producer.transaction(keep_alive_s=60) as transaction:
                        await transaction.send(b"%d" % (count + 1))
                    count += 2
        await send(channel, b"end")
        return count

    async def check(channel, faults):
        writing, found = asyncio.ensure_future(write(channel, faults)), []
        async with channel.consume() as consumer, asyncio.TaskGroup() as group:
            group.create_task(asyncio.wait_for(writing, None))
            while (payload := (await anext(consumer)).payload) != b"end":
                found.append(int(payload))
        assert found == list(range(await writing))

    async def disturb(cluster):
        await asyncio.sleep(0.5)
        await split_twice(cluster)
        for turn in range(8):
            await asyncio.sleep(2 * chance.random())
            names = [one.name for one in cluster.machines.values()]
            cluster.town.streams.snap(*chance.sample(["old", *names], 2))
            if turn == 5:
                cluster.kill(f"n{seed % 3}")
                await cluster.grow()

    async def scenario(cluster):
        handles = await old_handles(cluster)
        cluster.town.streams.delay_ms = (10, 60)
        faults = asyncio.ensure_future(disturb(cluster))
        await asyncio.gather(faults, *(check(one, faults) for one in handles))

    run_cluster(scenario, seed=seed)


@pytest.mark.parametrize("is_whole_first", [False, True])
def test_a_name_has_one_writer_in_a_partition_that_a_split_has_moved(is_whole_first):
    async def scenario(cluster):
        whole = await cluster.client.create_channel("orders", partitions=2)
        await cluster.grow()
        part = whole.partition(1)
        first, second = (whole, part) if is_whole_first else (part, whole)
        earlier = await first.producer("writer").open()
        await cluster.split(part.pchannel, n1=[part.vcid])
        await earlier.send(b"kept", key=key_of(1, 2))
        await second.producer("writer").open()
        with pytest.raises(Fenced):
            await earlier.send(b"late", key=key_of(1, 2))
        assert await read(part) == [b"kept"]

    run_cluster(scenario)
