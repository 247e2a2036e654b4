"""Moves from a source that keeps changing, in waves, and checks each promotion that succeeds.

The rule is that every group then reads here what it would have read from the source. The source
itself is the reference. Run ``python -m tests.unit.tools.mirror.moves FIRST COUNT`` to try more seeds.
"""

# ruff: noqa: T201  this is also a command

import asyncio
import itertools
import random
import sys
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress

from tests.integration.access.access_kit import delete_offsets, join_request
from tests.unit.kafka.acl_kit import acl, creating, logs_in
from tests.unit.kafka.service_kit import Wire, a_store, batch, service_on
from tests.unit.tools.mirror.kit import Connection, Pair, messages_of

from woodpecker.base.runtime.tasks import cancel_and_wait
from woodpecker.errors import Conflict, Unavailable
from woodpecker.kafka.admin.routing import Router
from woodpecker.kafka.wire import groups_api, topics_api
from woodpecker.streaming.core.access.acls import AclSet, Operation, Resource
from woodpecker.testing import virtual
from woodpecker.tools.mirror import promotion
from woodpecker.tools.mirror.acls import AclCopier
from woodpecker.tools.mirror.copier import Copier
from woodpecker.tools.mirror.core.rules import Selection
from woodpecker.tools.mirror.link import Link
from woodpecker.tools.mirror.source import Source

TOPICS, GROUPS, USERS = ("a", "b", "c"), ("g", "h"), ("ann", "bob")
LIMITS = (("retention.bytes", "1000"), ("retention.ms", "20000"), ("cleanup.policy", "compact"))
# The archiver copies messages after two minutes at most, and only then applies a size limit.
RETENTION_S = 135
LOST_MESSAGES = "a promoted topic loses messages that the source has"
SHARED_GROUP = "a group that has moved for another topic lacks the source's offset"
DELETED_OFFSET = "a group keeps an offset that the source has deleted"


class BrokenRuleError(AssertionError):
    """Its arguments are the rule and the details."""


def require_equal(found, expected, rule, place):
    if found != expected:
        raise BrokenRuleError(rule, f"{place}: {found} instead of {expected}")


async def commit_in(wire, group, key, offset):
    partitions = [groups_api.CommittedPartition(partition_index=key[1], committed_offset=offset)]
    topics = [groups_api.CommittedTopic(name=key[0], partitions=partitions)]
    answer = await wire.ask(groups_api.OffsetCommitRequest(group_id=group, topics=topics))
    return not answer.topics[0].partitions[0].error_code


async def offsets_in(wire, group, topic):
    answer = await wire.ask(groups_api.OffsetFetchRequest(group_id=group))
    assert not answer.error_code
    own = [one for each in answer.topics if each.name == topic for one in each.partitions]
    return {one.partition_index: one.committed_offset for one in own}


class LazyLimits(Connection):
    """Reports limits that the source does not enforce, like a Kafka whose segments are still open."""

    def __init__(self, wire, pair, limits):
        super().__init__(wire, pair)
        self._limits = limits

    async def ask(self, request):
        answer = await super().ask(request)
        for result in (
            answer.results if isinstance(request, topics_api.DescribeConfigsRequest) else ()
        ):
            for one in result.configs:
                if value := self._limits.get((result.resource_name, one.name)):
                    one.value, one.config_source = value, 1
        return answer


class Side:
    """A service that can restart. It sends an administrator's requests, as a ``Wire`` does."""

    def __init__(self, store):
        self.store, self.life, self._wire = store, AsyncExitStack(), None

    async def restart(self):
        self.is_up = False
        await self.life.aclose()
        self.service = await self.life.enter_async_context(service_on(self.store))
        self.is_up = True

    async def ask(self, request):
        if self._wire is None or self._wire.is_closed:
            self._wire = await self.connect()
        return await self._wire.ask(request)

    create, produce = Wire.create, Wire.produce

    async def connect(self):
        if not self.is_up:
            raise Unavailable("the service is down")
        wire, rules = self.service.connect(), self.service.context.authorizer.rules
        assert rules.is_open or await logs_in(wire, "_cluster", rules.secrets[0])
        return wire

    async def bounds(self, key):
        partition = await self.service.context.partitions.open(*key)
        return await partition.start_offset(), partition.end


class Move:
    """A *service* is the use of one topic by one group. Each moves here on its own."""

    def __init__(self, seed, source, target):
        self.rng, self.source, self.target = random.Random(seed), source, target
        self.with_acls = seed % 3 == 2
        self.partitions = {name: self.rng.choice((1, 2)) for name in TOPICS}
        self.mirrored, self.promoted, self.limits = [], [], {}
        self.moved = {}  # where each service that has moved expects to resume, by partition
        self.own = set()
        self.copier, self.consumers, self.numbers = None, [], itertools.count()
        self.counts, self.history = Counter(), []

    # --- the mirror ---

    def link(self):
        pair = Pair({}, self.target.service)

        async def connect(*_):
            try:
                return LazyLimits(await self.source.connect(), pair, self.limits)
            except EOFError as error:
                raise Unavailable("the connection was lost") from error

        source = Source("source:9092", Router([("localhost", 9092)], connect))
        return Link(source, pair.mirrors, self.target.service.runtime)

    def acl_copier(self, link):
        async def connect(*_):
            return Connection(await self.target.connect(), Pair({}, self.target.service))

        return AclCopier(link, Router([("localhost", 9092)], connect), lambda _: None)

    async def run_copier(self, *, once):
        with suppress(Conflict):
            await Copier(self.link(), Selection(list(self.mirrored)), lambda _: None).run(once=once)

    async def copy(self):
        async with asyncio.timeout(300):
            await self.run_copier(once=True)

    async def start_copier(self):
        await self.kill_copier()
        self.copier = asyncio.ensure_future(self.run_copier(once=False))

    async def kill_copier(self):
        copier, self.copier = self.copier, None
        if copier is not None and copier.done():
            copier.result()
        elif copier is not None:
            await cancel_and_wait(copier)

    async def restart(self):
        await self.stop_consumers()
        side = self.rng.choice((self.source, self.target))
        if side is self.target:
            await self.kill_copier()
        await side.restart()

    async def wait(self):
        await asyncio.sleep(self.rng.choice((1, 6, 32)))

    # --- changes in the source ---

    def pick(self):
        """Return a group and a partition that is not promoted."""
        topic = self.rng.choice([one for one in TOPICS if one not in self.promoted])
        return self.rng.choice(GROUPS), (topic, self.rng.randrange(self.partitions[topic]))

    async def write(self, key=None):
        topic, number = key or self.pick()[1]
        for _ in range(3):
            value = b"%d" % next(self.numbers)
            await self.source.produce(topic, batch(value, value.ljust(30_000)), number)

    async def commit(self):
        group, key = self.pick()
        # Of a service that has moved, only a consumer that was left behind still commits there.
        if (group, key[0]) not in self.moved or (group, key) in self.own:
            _, end = await self.source.bounds(key)
            offset = self.rng.choice((end, self.rng.randint(0, end), self.rng.randint(0, end + 2)))
            await commit_in(self.source, group, key, offset)

    async def delete_group(self):
        # Nothing can reveal a consumer that is no member and has no offset.
        await self.stop_consumers()
        await self.source.ask(groups_api.DeleteGroupsRequest(groups_names=[self.pick()[0]]))

    async def delete_offset(self):
        await self.stop_consumers()
        group, (topic, _) = self.pick()
        await delete_offsets(self.source, group, topic)

    async def join(self):
        group, (topic, _) = self.pick()
        request = join_request(group, topic)
        request.session_timeout_ms = request.rebalance_timeout_ms = 20_000
        request.group_instance_id = "one"
        await (await self.source.connect()).ask(request)

    async def assign(self):
        """Start a consumer that assigns itself a partition, and commits every five seconds."""
        group, key = self.pick()

        async def consume(wire):
            while True:
                start, end = await self.source.bounds(key)
                offset = max(start, (await offsets_in(wire, group, key[0])).get(key[1], 0))
                is_left = offset < end
                # It fails if the group has members, and it ends once it has read everything.
                if not (is_left and await commit_in(wire, group, key, offset + 1)):
                    return
                await asyncio.sleep(5)

        if (group, key[0]) not in self.moved:
            self.consumers.append(asyncio.ensure_future(consume(await self.source.connect())))
            await asyncio.sleep(1)

    async def stop_consumers(self):
        await cancel_and_wait(*self.consumers)
        self.consumers.clear()

    async def limit(self):
        name, value = self.rng.choice(LIMITS)
        self.limits[self.pick()[1][0], name] = value

    async def drop_segment(self):
        key = self.pick()[1]
        offset = self.rng.randint(*await self.source.bounds(key))
        await (await self.source.service.context.partitions.open(*key)).delete_records(offset)

    async def add_partition(self):
        topic = self.pick()[1][0]
        self.partitions[topic] += 1
        await self.source.service.context.topics.grow(topic, self.partitions[topic])

    async def add_acl(self):
        effect, user = self.rng.choice(("allow", "allow", "deny")), self.rng.choice(USERS)
        text = f"{effect} {self.rng.choice(('read', 'write'))} topic {self.pick()[1][0]}"
        if self.with_acls:
            await self.source.ask(creating([acl(user, text)]))

    # --- the operator ---

    async def move_service(self):
        """Move a service as the manual says: stop it, and wait until its offsets have arrived."""
        group, key = self.pick()
        topic = key[0]
        if topic not in self.mirrored:
            return
        if (group, topic) not in self.moved:
            await self.stop_consumers()
            await self.copy()
            offsets = await offsets_in(self.source, group, topic)
            if not offsets or offsets != await offsets_in(self.target, group, topic):
                return
            self.moved[group, topic] = offsets
            key = topic, min(offsets)
        elif key[1] not in self.moved[group, topic]:
            return
        offset = self.moved[group, topic][key[1]]
        _, end = await self.target.bounds(key)
        await self.commit_here(group, key, self.rng.randint(min(offset, end), end))

    async def commit_here(self, group, key, offset):
        assert await commit_in(self.target, group, key, offset)
        if (group, key[0]) not in self.moved:
            self.moved[group, key[0]] = await offsets_in(self.target, group, key[0])
        self.moved[group, key[0]][key[1]] = offset
        self.own.add((group, key))

    async def promote(self, wave):
        """Return the findings that refuse the promotion, or None if it succeeds."""
        link, verdicts = self.link(), []
        options = {"on_verdict": verdicts.append}
        options |= {"acls": self.acl_copier(link)} if self.with_acls else {}
        topics = [one for one in await link.mirrors.topics() if one.name in wave]
        try:
            await promotion.promote(link, topics, Selection(wave), **options)
        except Conflict as error:
            if "nothing was promoted" not in str(error):
                raise BrokenRuleError(
                    "a promotion fails after it took effect", str(error)
                ) from error
            return verdicts[0].blocking if verdicts else []
        return None

    async def promote_wave(self, wave):
        """Follow the remedies of the findings until the promotion succeeds."""
        for _ in range(8):
            findings = await self.promote(wave)
            self.history.append(f"promote {wave}: {findings and [one.text for one in findings]}")
            if findings is None:
                self.promoted += wave
                self.counts["promoted"] += 1
                await self.check(wave)
                return
            self.counts.update(one.kind for one in findings)
            for one in findings:
                await self.remedy(one)
            if not findings:
                await self.copy()
        raise BrokenRuleError("the remedies do not work", self.history[-1])

    async def remedy(self, finding):
        kind, name = finding.kind, finding.subject
        keys = [(one, at) for one in finding.topics for at in range(self.partitions[one])]
        if kind == "compaction" or kind.startswith("group-"):
            # The source refuses other commits until the session of a member has ended.
            await self.stop_consumers()
            await asyncio.sleep(25)
        if kind == "stopped":
            await self.copy_again(name)
        elif kind in ("missing", "behind"):
            await self.copy()
        elif kind in ("retention", "old-messages"):
            self.limits |= {(name, one): "9" * 10 for one in ("retention.bytes", "retention.ms")}
        elif kind == "compaction":
            for group, key in itertools.product(GROUPS, keys):
                if (group, name) not in self.moved:
                    await commit_in(self.source, group, key, (await self.source.bounds(key))[1])
        elif kind != "group-active":
            for key in keys:
                await self.reset(kind, name, key)

    async def reset(self, kind, group, key):
        there = (await offsets_in(self.source, group, key[0])).get(key[1])
        here = (await offsets_in(self.target, group, key[0])).get(key[1])
        start, end = await self.source.bounds(key)
        assert kind in ("group-beyond-end", "group-diverged", "group-deleted"), kind
        if kind == "group-beyond-end" and (there or 0) > end:
            await commit_in(self.source, group, key, end)
        elif kind == "group-diverged" and (group, key) in self.own and here < (there or 0):
            await self.commit_here(group, key, there)
        elif kind == "group-deleted" and there is None and here is not None:
            await self.copy()
            await self.commit_here(group, key, start)

    async def copy_again(self, topic):
        await self.kill_copier()
        await self.target.service.context.topics.delete(topic)
        self.moved = {one: at for one, at in self.moved.items() if one[1] != topic}
        self.own = {(group, key) for group, key in self.own if key[0] != topic}
        await self.copy()

    # --- the rule ---

    async def check(self, wave):
        is_limited = any(
            topic in wave and len(value) < 10 for (topic, _), value in self.limits.items()
        )
        has_size = any(self.limits.get((topic, "retention.bytes")) == "1000" for topic in wave)
        # An age limit removes more as time passes, as it may in the source.
        for topic in wave:
            await self.check_messages(topic)
        await asyncio.sleep(RETENTION_S if is_limited and has_size else 6)
        for topic in wave:
            if self.limits.get((topic, "retention.ms")) != "20000":
                await self.check_messages(topic)
            for group in GROUPS:
                await self.check_offsets(group, topic)
            for user, operation in itertools.product(USERS, (Operation.READ, Operation.WRITE)):
                here, there = (
                    AclSet(side.service.context.authorizer.rules.acls, user, "").allows(
                        Resource.TOPIC, operation, topic
                    )
                    for side in (self.target, self.source)
                )
                require_equal(here, there, "a user has other permissions", (user, topic))

    async def check_messages(self, topic):
        """A consumer without a group may begin at any offset."""
        for at in range(self.partitions[topic]):
            here = await messages_of(self.target.service, topic, at)
            there = await messages_of(self.source.service, topic, at)
            if (topic, "cleanup.policy") in self.limits:
                # All messages have one key, and only groups are promised its older values.
                wanted = [
                    (await offsets_in(self.source, one, topic)).get(at)
                    for one in GROUPS
                    if (one, topic) not in self.moved
                ]
                first = min([max(there, default=0), *(one for one in wanted if one is not None)])
                here, there = (
                    {k: v for k, v in one.items() if k >= first} for one in (here, there)
                )
            require_equal(list(here), list(there), LOST_MESSAGES, (topic, at, self.limits))
            assert here == there

    async def check_offsets(self, group, topic):
        here = await offsets_in(self.target, group, topic)
        there = await offsets_in(self.source, group, topic)
        for at in range(self.partitions[topic]):
            place, found = (group, topic, at), here.get(at)
            if (group, (topic, at)) in self.own:
                require_equal(found, self.moved[group, topic][at], "a commit here is undone", place)
                start, end = await self.source.bounds((topic, at))
                repeated = max(0, min(there.get(at, 0), end) - max(found, start))
                require_equal(repeated, 0, "a group repeats what it has read in the source", place)
            elif (group, topic) in self.moved and at not in there:
                expected = self.moved[group, topic].get(at)
                require_equal(found, expected, "a group that has moved loses an offset", place)
            elif any(name == group for name, _ in self.moved) and at in there:
                require_equal(found, there[at], SHARED_GROUP, place)
            else:
                rule = "a group has another offset" if at in there else DELETED_OFFSET
                require_equal(found, there.get(at), rule, place)
            self.counts["offsets"] += found is not None

    # --- a whole move ---

    async def prepare(self):
        for side in (self.source, self.target):
            await side.restart()
            for user in USERS if self.with_acls else ():
                await side.service.context.access.set_password(user, "secret")
        for topic, count in self.partitions.items():
            await self.source.create(topic, partitions=count)
            await self.write((topic, 0))
            await commit_in(self.source, GROUPS[0], (topic, 0), self.rng.randrange(7))
        if self.with_acls:
            await self.source.ask(creating([acl("ann", "allow describe topic *")]))

    async def run(self):
        await self.prepare()
        steps = [
            *[self.write, self.commit, self.commit, self.move_service] * 3,
            *[self.copy, self.wait, self.limit, self.add_acl, self.assign] * 2,
            *(self.delete_group, self.delete_offset, self.join, self.drop_segment),
            *(self.add_partition, self.start_copier, self.kill_copier, self.restart),
        ]
        while waiting := [one for one in TOPICS if one not in self.promoted]:
            wave = waiting[: self.rng.randint(1, 2)]
            self.mirrored = waiting[: self.rng.randint(len(wave), len(waiting))]
            await self.copy()
            for step in self.rng.choices(steps, k=self.rng.randint(4, 14)):
                self.history.append(step.__name__)
                await step()
            await self.promote_wave(wave)
            if wave[0] not in self.promoted:
                return


@asynccontextmanager
async def a_move(seed):
    async with a_store() as one, a_store() as other:
        move = Move(seed, Side(one), Side(other))
        async with move.source.life, move.target.life:
            try:
                yield move
            finally:
                await move.stop_consumers()
                await move.kill_copier()


def run_seed(seed):
    """Return the counts of promotions, compared offsets and findings. Raises: BrokenRuleError."""

    async def run():
        async with a_move(seed) as move:
            try:
                await move.run()
            except Exception as error:
                error.add_note("\n".join([f"seed {seed}:", *move.history]))
                raise
            return move.counts

    return virtual.run(run())


if __name__ == "__main__":
    first, count = map(int, sys.argv[1:])
    print(dict(sum(map(run_seed, range(first, first + count)), Counter())))
