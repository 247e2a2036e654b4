"""Every operation of every protocol with the grant that it needs, tried on a real service by each kind of user.

A new request, stream or route fails ``test_the_table_is_complete`` until it has a row here. Commands need no rows of
their own: they use these protocols, or the store.
"""

import asyncio
from base64 import b64encode
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import pytest_asyncio
from tests.integration.access import access_kit as kit
from tests.integration.access.access_kit import PAYLOAD, TOPIC, Secured
from tests.tiers import in_ci
from tests.unit.kafka.acl_kit import acls, creating
from tests.unit.kafka.share_kit import reset_request
from tests.unit.kafka.txn_kit import txn_batch
from tests.unit.kafka.versions_kit import in_any_version, topic_ids

from woodpecker.app.streaming import make_dialer
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.credentials import Access
from woodpecker.errors import InvalidRequest, NotFound, Unavailable
from woodpecker.kafka.wire import acls_api, cluster_api, passwords_api, replicas_api, session_api
from woodpecker.kafka.wire import consumer_groups_api as consumers
from woodpecker.kafka.wire import groups_api as groups
from woodpecker.kafka.wire import records_api as records
from woodpecker.kafka.wire import share_fetch_api as share_fetch
from woodpecker.kafka.wire import share_groups_api as shares
from woodpecker.kafka.wire import topics_api as topics
from woodpecker.kafka.wire import transaction_admin_api as txn_admin
from woodpecker.kafka.wire import transactions_api as txns
from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.errors import Error
from woodpecker.server.console.routes import ROUTES
from woodpecker.streaming import frames, requests, work_frames
from woodpecker.streaming.codec.kafka_records import Record, pack
from woodpecker.streaming.core.groups.records import home_of
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.core.replicas.names import part_name
from woodpecker.streaming.core.values import Start, StartForm
from woodpecker.streaming.requests import backup as backup_requests
from woodpecker.streaming.requests import holds
from woodpecker.streaming.requests import mirror as mirror_requests
from woodpecker.streaming.requests import replicas as replica_requests
from woodpecker.streaming.requests import retention as retention_requests
from woodpecker.streaming.requests import splits as split_requests
from woodpecker.streaming.requests.adoption import AdoptSnapshots
from woodpecker.streaming.requests.broadcasts import CheckBroadcast, SendBroadcast
from woodpecker.streaming.requests.deleting import DeletePartition, MeasureIdleness
from woodpecker.streaming.requests.erasure import ScrubLog
from woodpecker.streaming.requests.finishing import FinishChannel, FinishPartition
from woodpecker.streaming.requests.groups import ConfigureShareGroup, ListEnds, ListSlowestGroups
from woodpecker.streaming.requests.keys import AgreeOnKeys, GuardPartition, GuardStep
from woodpecker.streaming.requests.modes import CheckMode
from woodpecker.streaming.requests.moved_keys import GetErasure, ListMovedKeys
from woodpecker.streaming.requests.newest import LocateLast
from woodpecker.streaming.requests.parts import GetPart, PutPart
from woodpecker.streaming.requests.queues import ListLetterSenders, RedriveJobs
from woodpecker.streaming.transport.grpc_frames import STREAMS, UNARY

# Who succeeds. Each of these users has just the grant of that name, and None has not logged in.
# The reader may also use the names of `GRANTS`. `tests/unit/kafka/changes_table.py` is about owners.
READ, WRITE, MANAGE, OPERATE = {"read"}, {"write"}, {"manage"}, {"operate"}
SAVE_OR_MANAGE = {"save"} | MANAGE
ANY_GRANT = READ | WRITE | SAVE_OR_MANAGE
ANY_USER = ANY_GRANT | OPERATE | {"nobody"}
ANYONE = ANY_USER | {None}
NO_USER = set()  # it takes the cluster's secret, or several grants
RESTORE_SHARE_GROUP = backup_requests.RestoreShareGroup(
    pchannel="p0", group="restored", topic="pay.new", first_vcid=1_000_000
)
FINISH_RESTORE = backup_requests.FinishRestore(
    name="pay.new", request="restore", vcid=1_000_000, pchannel="p40000", partitions=1
)

NODE = "standalone"
TXN_ID = "pay.producer"  # a transactional id that fits a grant
OF_TXN = {"pchannel": "p0", "transactional_id": TXN_ID, "producer": 1}
CLAIMED = "pay.group"  # a group whose name fits a grant
TOPIC_RESOURCE, SET = 2, 0


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def service(tmp_path_factory):
    secured = Secured(tmp_path_factory.mktemp("secured"))
    try:
        await secured.start()
        async with secured.client() as client:
            for name in ("mail", "pay.mail"):
                async with (await client.open_channel(TOPIC)).subscribe(name):
                    pass
            async with (await client.create_channel("pay.jobs")).subscribe("pay.pdf", shared=True):
                pass
        await secured.cli("log", "create", "application")
        (secured.channel,) = (await call(secured, "auditor", locate(TOPIC))).channels
        yield secured
    finally:
        secured.process.cleanup()


async def new_topic(service):
    async with service.client() as client:
        return (await client.create_channel(service.fresh("pay.t"))).name


# --- gRPC


@asynccontextmanager
async def endpoint(service, user):
    access = Access(secret=service.secret.encode()) if user == "member" else Access()
    dialer = make_dialer(
        SystemRuntime(), Access(key=service.keys[user]) if user in service.keys else access
    )
    try:
        yield dialer.endpoint(service.process.address)
    finally:
        await dialer.close()


async def call(service, user, request):
    async with endpoint(service, user) as there:
        return await there.call(request)


def locate(name):
    return requests.Locate(names=(name,))


def unary(make, is_served=lambda _: True):
    """``make`` takes the service and gives the request, if need be after it has prepared something."""

    async def attempt(service, user):
        request = make(service)
        request = request if isinstance(request, requests.Request) else await request
        try:
            return is_served(await call(service, user, request))
        except Refused as error:
            is_hidden = error.refusal.kind in (
                ErrorCode.GONE,
                ErrorCode.NOT_FOUND,
            ) and "channel" in str(error)
            if is_hidden or error.refusal.kind is ErrorCode.DENIED:
                return False
            raise

    return attempt


def fixed(request, is_served=lambda _: True):
    return unary(lambda _: request, is_served)


def of_channel(kind, /, **fields):
    return lambda service: kind(
        pchannel=service.channel.pchannel, vcid=service.channel.vcid, **fields
    )


def read_points(service):
    return requests.GetReadPoints(partitions=[of_channel(requests.GetReadPoint)(service)])


def has_topic(reply):
    return TOPIC in [channel.name for channel in reply.channels]


open_shared = of_channel(work_frames.OpenShared, name="pay.s", start=Start(form=StartForm.EARLIEST))
open_cursor = of_channel(requests.OpenCursor, cursor="pay.c", start=Start(form=StartForm.EARLIEST))


def align_ticks(service):
    return requests.AlignTicks(name=TOPIC, vcid=service.channel.vcid)


def scope_subscription(service):
    return requests.ScopeSubscription(name=TOPIC, vcid=service.channel.vcid, subscription="pay.c")


async def commit_cursor(service):
    state = await call(service, "member", open_cursor(service))
    fields = {"cursor": "pay.c", "generation": state.generation, "done": state.done}
    return of_channel(requests.CommitCursor, **fields)(service)


async def commit_for_old_replica(service):
    name, start = "replica.state@elsewhere", Start(form=StartForm.EARLIEST)
    creation = of_channel(requests.OpenCursor, cursor=name, start=start, attach=False, create=True)
    state = await call(service, "member", creation(service))
    fields = {"cursor": name, "generation": state.generation, "done": state.done}
    return of_channel(requests.CommitCursor, **fields)(service)


async def trim(service):
    term = (await call(service, "member", of_channel(requests.GetReadPoint)(service))).position.term
    return of_channel(requests.AppendControl, term=term, kind="vc-trim")(service)


async def finish_channel(service):
    return FinishChannel(name=await new_topic(service))


async def delete_channel(service):
    return requests.DeleteChannel(name=await new_topic(service), request=service.fresh("r"))


def broadcast(service, key=None):
    return requests.Broadcast(key=key or service.fresh("b"), targets=[TOPIC], payload=b"x")


def barrier(service):
    return SendBroadcast(key=service.fresh("b"), targets=[TOPIC], payload=b"x", barrier=True)


async def resume_broadcast(service, user):
    """No broadcast is parked here, which only those are told who may ask."""
    done = await call(service, "member", broadcast(service))
    try:
        return await fixed(requests.ResumeBroadcast(key=done.key))(service, user)
    except Refused as error:
        if "not parked" not in str(error):
            raise
        return True


async def get_broadcast(service, user):
    """Users see their own broadcasts only."""
    await call(service, "write", broadcast(service, "mine"))
    try:
        return await fixed(requests.GetBroadcast(key="mine"))(service, user)
    except Refused as error:
        if error.refusal.kind is not ErrorCode.NOT_FOUND:
            raise
        return False


def with_channel(use):
    async def attempt(service, user):
        if user is None:
            return await fixed(locate(TOPIC))(service, user)
        try:
            async with service.client(user) as client:
                await use(await client.open_channel(TOPIC))
        except InvalidRequest, NotFound:
            return False
        return True

    return attempt


async def produce(channel):
    async with channel.producer() as producer:
        await producer.send(PAYLOAD)


async def consume(channel):
    async with channel.consume_batches("earliest", end="tail") as batches:
        await anext(batches)


async def work(channel):
    async with channel.subscribe("workers", shared=True):
        pass


def stream(name, hello):
    async def attempt(service, user):
        async with endpoint(service, user) as there:
            opened = getattr(there, name)()
            try:
                # gRPC garbles a refusal that crosses a frame, so nothing is sent where one is expected.
                if user is not None and hello is not None:
                    await opened.send(hello)
                return await opened.receive() is not None
            except Refused as error:
                if error.refusal.kind is not ErrorCode.DENIED:
                    raise
                return False

    return attempt


def of_queue(kind, **fields):
    """A request about a queue that exists."""

    async def make(service):
        name = service.fresh("pay.q")
        create = of_channel(requests.CreateQueue, name=name, **NEW_QUEUE)
        await call(service, "member", create(service))
        return of_channel(kind, name=name, **fields)(service)

    return unary(make)


def describe_mirrored(service):
    channel = service.channel
    return mirror_requests.DescribeMirrored(pchannel=channel.pchannel, vcids=[channel.vcid])


def append_mirrored(service):
    copied = mirror_requests.CopiedRange(vcid=service.channel.vcid, expected_end=0, end=1)
    return mirror_requests.AppendMirrored(pchannel=service.channel.pchannel, ranges=[copied])


def is_partition_served(reply):
    refusal = reply.partitions[0].refusal
    return refusal is None or refusal.kind not in (ErrorCode.DENIED, ErrorCode.GONE)


def commit_mirrored(offset):
    async def make(service):
        asked = mirror_requests.CommitMirrored(pchannel="p0", group="g")
        home = home_of("g", (await call(service, "member", asked)).homes)
        copied = mirror_requests.CopiedOffset(name=TOPIC, vcid=service.channel.vcid, offset=offset)
        return mirror_requests.CommitMirrored(pchannel=f"p{home}", group="g", offsets=[copied])

    return unary(make)


def list_copied_groups(service):
    asked = mirror_requests.CopiedOffset(name=TOPIC, vcid=service.channel.vcid)
    return mirror_requests.ListCopiedGroups(pchannel="p0", partitions=[asked])


def promote_mirror(service):
    return mirror_requests.PromoteMirror(name=TOPIC, vcid=service.channel.vcid, force=True)


async def revert_mirror(service):
    name = service.fresh("pay.t")
    empty = await call(service, "member", requests.CreateChannel(name=name, request=name))
    return mirror_requests.RevertMirror(
        name=name, vcid=empty.vcid, partitions=1, servers="kafka:9092", topic_id="c/t"
    )


def register_replica(service):
    ref = replica_requests.ReplicaRef(channel=TOPIC, name=service.fresh("r"))
    return replica_requests.RegisterReplica(replica=ref)


async def delete_replica(service):
    ref = replica_requests.ReplicaRef(channel=TOPIC, name=service.fresh("r"))
    await call(service, "member", replica_requests.RegisterReplica(replica=ref))
    return replica_requests.DeleteReplica(replica=ref, force=True)


async def put_part(service):
    ref = replica_requests.ReplicaRef(channel=TOPIC, name=service.fresh("r"))
    begun = await call(service, "member", replica_requests.BeginSave(replica=ref, session="s"))
    part = part_name(begun.number, begun.token, 0)
    return PutPart(replica=ref, prefix=begun.folder.prefix, part=part, data=PAYLOAD)


async def get_part(service):
    await call(service, "member", put := await put_part(service))
    return GetPart(replica=put.replica, prefix=put.prefix, part=put.part, length=100)


REPLICA = {"replica": replica_requests.ReplicaRef(channel=TOPIC, name="state")}
SAVE = {**REPLICA, "number": 9, "token": "0" * 32}
OLD_LIST = {**REPLICA, "old_name": "state", "log": "elsewhere"}
NEW_QUEUE = {"ack_wait_ms": 1000, "max_deliveries": 0, "is_committed": True}
LIFE = {"pchannel": "p0", "term": 1, "incarnation": "none", "epoch": 1}
TRANSACTION = {"pchannel": "p0", "producer": "p", "epoch": 0, "txn_number": 0}
GRPC = {
    "Produce": (WRITE, with_channel(produce)),
    "Consume": (READ, with_channel(consume)),
    "Work": (READ, with_channel(work)),
    "OpenShared": (READ, unary(open_shared)),
    "Discover": (ANY_USER, stream("discover", frames.DiscoverHello(client="test"))),
    "Status": (NO_USER, stream("status", None)),
    "Prove": (ANY_USER, fixed(requests.Prove())),
    "CheckMode": (ANY_USER, fixed(CheckMode(mode="object"))),
    "Locate": (ANY_GRANT, fixed(locate(TOPIC), has_topic)),
    "ListChannels": (ANY_GRANT, fixed(requests.ListChannels(), has_topic)),
    "GetReadPoint": (ANY_GRANT, unary(of_channel(requests.GetReadPoint))),
    "GetReadPoints": (ANY_GRANT, unary(read_points, lambda reply: bool(reply.points))),
    "LocateLast": (READ, unary(of_channel(LocateLast, count=1))),
    "DescribeTransaction": (ANY_USER, fixed(requests.DescribeTransaction(**TRANSACTION))),
    "AlignTicks": (READ, unary(align_ticks)),
    "ScopeSubscription": (READ, unary(scope_subscription)),
    "OpenCursor": (READ, unary(open_cursor)),
    "CommitCursor": (READ, unary(commit_cursor)),
    "ListCursors": (READ, unary(of_channel(requests.ListCursors))),
    "CheckPositions": (READ, unary(of_channel(holds.CheckPositions))),
    "ListSlowestGroups": (NO_USER, fixed(ListSlowestGroups(pchannel="p0"))),
    "ScrubLog": (NO_USER, fixed(ScrubLog(pchannel="p0"))),
    "GetErasure": (NO_USER, fixed(GetErasure(pchannel="p0"))),
    "ListMovedKeys": (
        NO_USER,
        unary(of_channel(ListMovedKeys, number=0, first=0, end=0, most_keys=1)),
    ),
    "GuardPartition": (
        NO_USER,
        unary(
            of_channel(GuardPartition, step=GuardStep.CHECK, topic=TOPIC, number=0, partitions=1)
        ),
    ),
    "DeletePartition": (NO_USER, unary(of_channel(DeletePartition, term=1, epoch=0, number=0))),
    "MeasureIdleness": (NO_USER, fixed(MeasureIdleness(pchannel="p0", record_after_ms=1_000))),
    "FinishPartition": (NO_USER, unary(of_channel(FinishPartition))),
    "AgreeOnKeys": (NO_USER, fixed(AgreeOnKeys(name=TOPIC, vcid=1, partitions=1))),
    "ListHolds": (NO_USER, unary(of_channel(holds.ListHolds))),
    "SetHold": (NO_USER, unary(of_channel(holds.SetHold, replica="r", is_whole=True, seen=0))),
    "ListCursors of a whole pchannel": (OPERATE, fixed(requests.ListCursors(pchannel="p0"))),
    "DeleteCursor": (READ, unary(of_channel(requests.DeleteCursor, cursor="pay.c"))),
    "DeleteCursor of any name": (NO_USER, unary(of_channel(requests.DeleteCursor, cursor="mail"))),
    "ListQueues": (READ, of_queue(requests.ListQueues, locate=True)),
    "ResetQueue": (READ, of_queue(requests.ResetQueue)),
    "RedriveJobs": (READ, of_queue(RedriveJobs)),
    "RemoveQueue": (READ, of_queue(requests.RemoveQueue)),
    "CreateQueue": (NO_USER, of_queue(requests.CreateQueue, **NEW_QUEUE)),
    "ChangeQueue": (NO_USER, of_queue(requests.ChangeQueue, max_deliveries=3)),
    "DescribeMirrored": (ANY_GRANT, unary(describe_mirrored, is_partition_served)),
    # A copier needs both `write` and `manage`.
    "AppendMirrored": (NO_USER, unary(append_mirrored, is_partition_served)),
    "CommitMirrored": (NO_USER, commit_mirrored(0)),
    "CommitMirrored that only reads": (READ, commit_mirrored(-1)),
    "ListCopiedGroups": (READ, unary(list_copied_groups)),
    "PromoteMirror": (MANAGE, unary(promote_mirror)),
    "PromotePartitions": (NO_USER, fixed(mirror_requests.PromotePartitions(pchannel="p0"))),
    "RevertMirror": (MANAGE, unary(revert_mirror)),
    "RevertPartitions": (NO_USER, fixed(mirror_requests.RevertPartitions(pchannel="p0"))),
    "Broadcast": (WRITE, unary(broadcast)),
    "SendBroadcast": (WRITE, unary(barrier)),
    "RegisterReplica": (SAVE_OR_MANAGE, unary(register_replica)),
    "BeginLoad": (READ, fixed(replica_requests.BeginLoad(**REPLICA, session="s"))),
    "EndLoad": (READ, fixed(replica_requests.EndLoad(**REPLICA, session="s"))),
    "ReportDamage": (SAVE_OR_MANAGE, fixed(replica_requests.ReportDamage(**SAVE, problem="lost"))),
    # A saver needs both `read` and `save`.
    "BeginSave": (NO_USER, fixed(replica_requests.BeginSave(**REPLICA, session="s"))),
    "FinishSave": (SAVE_OR_MANAGE, fixed(replica_requests.FinishSave(**SAVE))),
    "AbortSave": (SAVE_OR_MANAGE, fixed(replica_requests.AbortSave(**SAVE))),
    "ReportReplicas": (ANY_USER, fixed(replica_requests.ReportReplicas())),
    "DescribeReplicas": (
        READ | SAVE_OR_MANAGE,
        fixed(replica_requests.DescribeReplicas(channel=TOPIC)),
    ),
    "DeleteReplica": (MANAGE, unary(delete_replica)),
    "PutPart": (SAVE_OR_MANAGE, unary(put_part)),
    "GetPart": (READ, unary(get_part)),
    "AdoptSnapshots": (READ, fixed(AdoptSnapshots(**OLD_LIST))),
    "AdoptSnapshots with heads": (MANAGE, fixed(AdoptSnapshots(**OLD_LIST, has_heads=True))),
    # This takes both `read` and `manage`.
    "CommitCursor of an old replica": (NO_USER, unary(commit_for_old_replica)),
    "MeasureBacklog": (NO_USER, unary(of_channel(replica_requests.MeasureBacklog))),
    "CheckBroadcast": (ANY_USER, fixed(CheckBroadcast(id=1))),
    "GetBroadcast": (WRITE, get_broadcast),
    "CreateChannel": (
        MANAGE,
        unary(lambda s: requests.CreateChannel(name=s.fresh("pay.t"), request=s.fresh("r"))),
    ),
    "ChangeChannel": (MANAGE, fixed(requests.ChangeChannel(name=TOPIC, retention_age_s=0))),
    "DeleteChannel": (MANAGE, unary(delete_channel)),
    "FinishChannel": (MANAGE, unary(finish_channel)),
    "AppendControl to trim": (MANAGE, unary(trim)),
    "AppendControl": (NO_USER, unary(of_channel(requests.AppendControl, term=1, kind="vc-keep"))),
    "DescribeCluster": (OPERATE, fixed(requests.DescribeCluster())),
    "Move": (OPERATE, fixed(requests.Move(pchannel="p0", node=NODE))),
    "Freeze": (OPERATE, fixed(requests.Freeze(node=NODE, frozen=False))),
    "Drain": (OPERATE, fixed(requests.Drain(node=NODE, draining=False))),
    "SetPolicy": (OPERATE, fixed(requests.SetPolicy(expected_nodes=1))),
    "AddPchannels": (OPERATE, fixed(requests.AddPchannels(count=4))),
    "Rebalance": (OPERATE, fixed(split_requests.Rebalance(dry_run=True))),
    "GetDefaultRetention": (OPERATE, fixed(retention_requests.GetDefaultRetention())),
    "SetDefaultRetention": (NO_USER, fixed(retention_requests.SetDefaultRetention())),
    "ListBroadcasts": (OPERATE, fixed(requests.ListBroadcasts())),
    "ResumeBroadcast": (OPERATE, resume_broadcast),
    "SyncCatalog": (NO_USER, fixed(requests.SyncCatalog())),
    "GetCommitted": (NO_USER, fixed(requests.GetCommitted(pchannel="p0", group="g"))),
    "Assign": (NO_USER, fixed(requests.Assign(log="none", log_id="none", **LIFE))),
    "Release": (NO_USER, fixed(requests.Release(**LIFE))),
    "Roll": (NO_USER, fixed(requests.Roll(pchannel="p0"))),
    "SplitLog": (NO_USER, fixed(split_requests.SplitLog(pchannel="p0", term=0, portions=()))),
    "VerifyTxn": (NO_USER, fixed(requests.VerifyTxn(**OF_TXN, epoch=0, participants=[]))),
    "FindTxn": (NO_USER, fixed(requests.FindTxn(**OF_TXN, number=1))),
    "WriteTxnMarkers": (
        NO_USER,
        fixed(requests.WriteTxnMarkers(pchannel="p0", producer=1, number=1, is_commit=False)),
    ),
    "ConfigureShareGroup": (
        NO_USER,
        fixed(ConfigureShareGroup(pchannel="p0", group="g")),
    ),
    "PauseLog": (NO_USER, fixed(backup_requests.PauseLog(pchannel="p0"))),
    "AdoptRestore": (NO_USER, fixed(backup_requests.AdoptRestore())),
    "BeginRestore": (NO_USER, fixed(backup_requests.BeginRestore(name="pay.new", partitions=1))),
    "RestoreGroup": (NO_USER, fixed(backup_requests.RestoreGroup(pchannel="p0", group="g"))),
    "RestoreShareGroup": (NO_USER, fixed(RESTORE_SHARE_GROUP)),
    "FinishRestore": (NO_USER, fixed(FINISH_RESTORE)),
    "ListLetterSenders": (NO_USER, fixed(ListLetterSenders(pchannel="p0", dead_letters="d"))),
    "ListEnds": (NO_USER, fixed(ListEnds(pchannel="p0"))),
    "Reach": (NO_USER, fixed(requests.Reach())),
}


# --- Kafka

DENIALS = {
    Error.TOPIC_AUTHORIZATION_FAILED,
    Error.GROUP_AUTHORIZATION_FAILED,
    Error.CLUSTER_AUTHORIZATION_FAILED,
    Error.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    Error.UNKNOWN_TOPIC_OR_PARTITION,
    Error.UNKNOWN_TOPIC_ID,
    Error.GROUP_ID_NOT_FOUND,
}


PINNED = {}  # the version for a type of request, if it is not the usual one


def error_codes(value):
    """All that an answer contains, at any depth."""
    if isinstance(value, list | tuple):
        return {code for part in value for code in error_codes(part)}
    fields = {name: getattr(value, name) for name in getattr(value, "__dataclass_fields__", ())}
    own = {code for name, code in fields.items() if name.endswith("error_code")} - {0}
    return own | error_codes(list(fields.values())) if fields else set()


def kafka(request, *, shows="", served_with=Error.NONE):
    """``request``: itself, or a coroutine function of the service. ``shows``: a text in a full answer."""

    async def attempt(service, user):
        asked = await request(service) if callable(request) else request
        if (version := PINNED.get(type(asked))) is not None:
            async with service.kafka("auditor") as auditor:
                asked = in_any_version(asked, await topic_ids(auditor))
        async with service.kafka(user) as broker:
            try:
                answer = await broker.ask(asked, version)
            except Unavailable:
                if user is not None:
                    raise
                return False
        codes = error_codes(answer)
        assert codes <= DENIALS | {served_with}, answer
        return not codes & DENIALS and shows in repr(answer)

    return attempt


def of_group(make, *, members=False, **options):
    """A request about a group that reads the topic, and that the reader may use."""

    async def attempt(service, user):
        group = await service.group(TOPIC)
        ask = kafka(
            make(group), **{k: v.format(group) if k == "shows" else v for k, v in options.items()}
        )
        if not members:
            return await ask(service, user)
        async with kit.joining(service, "read", group, TOPIC):
            return await ask(service, user)

    return attempt


def of_new_topic(make):
    async def request(service):
        return make(await new_topic(service))

    return kafka(request)


async def create_topics(service):
    topic = topics.NewTopic(name=service.fresh("pay.t"), num_partitions=1, replication_factor=1)
    return topics.CreateTopicsRequest(topics=[topic])


async def auto_create(service):
    return topics.MetadataRequest(topics=[topics.MetadataTopic(name=service.fresh("pay.t"))])


async def produce_request(_):
    record = Record(offset_delta=0, time_ms=1, key=None, value=PAYLOAD, headers=())
    data = [records.ProducePartition(index=0, records=pack([record], base_offset=0))]
    topic = records.ProduceTopic(name=TOPIC, partition_data=data)
    return records.ProduceRequest(acks=-1, timeout_ms=10_000, topic_data=[topic])


def fetch_request(name=TOPIC, index=0):
    part = records.FetchPartition(partition=index, fetch_offset=0, partition_max_bytes=1000)
    topic = records.FetchTopic(topic=name, partitions=[part])
    return records.FetchRequest(max_wait_ms=0, min_bytes=0, topics=[topic])


def list_offsets():
    part = records.ListOffsetsPartition(partition_index=0, timestamp=-1)
    topic = records.ListOffsetsTopic(name=TOPIC, partitions=[part])
    return records.ListOffsetsRequest(topics=[topic])


def leader_epoch():
    part = records.LeaderEpochPartition(partition=0, leader_epoch=0)
    topic = records.LeaderEpochTopic(topic=TOPIC, partitions=[part])
    return records.LeaderEpochRequest(topics=[topic])


def delete_records():
    part = records.DeleteRecordsPartition(partition_index=0, offset=0)
    topic = records.DeleteRecordsTopic(name=TOPIC, partitions=[part])
    return records.DeleteRecordsRequest(topics=[topic], timeout_ms=10_000)


def offset_commit(group):
    part = groups.CommittedPartition(partition_index=0, committed_offset=2)
    topic = groups.CommittedTopic(name=TOPIC, partitions=[part])
    return groups.OffsetCommitRequest(group_id=group, topics=[topic])


def add_partitions(topic):
    return txns.AddPartitionsToTxnRequest(
        v3_and_below_transactional_id=TXN_ID,
        v3_and_below_producer_id=1,
        v3_and_below_producer_epoch=0,
        v3_and_below_topics=[txns.AddedTopic(name=topic, partitions=[0])],
    )


def txn_offset_commit():
    part = txns.TxnCommittedPartition(partition_index=0, committed_offset=2)
    topic = txns.TxnCommittedTopic(name=TOPIC, partitions=[part])
    return txns.TxnOffsetCommitRequest(**STRANGER, group_id="billing", topics=[topic])


async def open_transaction(service):
    """Open a transaction of ``TXN_ID``, which hides nothing because it writes nothing."""
    async with service.kafka("write") as broker:
        init = records.InitProducerIdRequest(
            transactional_id=TXN_ID, transaction_timeout_ms=600_000
        )
        producer, request = await broker.ask(init), add_partitions(TOPIC)
        request.v3_and_below_producer_id = producer.producer_id
        request.v3_and_below_producer_epoch = producer.producer_epoch
        assert error_codes(await broker.ask(request)) <= {Error.NONE}


def in_transaction(attempt):
    async def prepared(service, user):
        await open_transaction(service)
        return await attempt(service, user)

    return prepared


async def produce_with_another_id(service):
    request = await produce_request(service)
    request.transactional_id = "other.producer"
    request.topic_data[0].partition_data[0].records = txn_batch(1, 0, 0, PAYLOAD)
    return request


def offset_fetch(group):
    topic = groups.OffsetFetchTopic(name=TOPIC, partition_indexes=[0])
    return groups.OffsetFetchRequest(group_id=group, topics=[topic])


def offset_delete(group):
    part = groups.OffsetDeletePartition(partition_index=0)
    topic = groups.OffsetDeleteTopic(name=TOPIC, partitions=[part])
    return groups.OffsetDeleteRequest(group_id=group, topics=[topic])


def leave(group):
    member = groups.LeavingMember(member_id="", group_instance_id="test")
    return groups.LeaveGroupRequest(group_id=group, members=[member])


def consumer_join(group):
    return consumers.ConsumerHeartbeatRequest(
        group_id=group,
        member_id="test",
        member_epoch=0,
        rebalance_timeout_ms=10_000,
        subscribed_topic_names=[TOPIC],
        topic_partitions=[],
    )


async def join_new_group(service):
    return consumer_join(service.fresh("billing"))


async def describe_consumers(service):
    request = await join_new_group(service)
    async with service.kafka("read") as broker:
        await broker.ask(request)
    return consumers.ConsumerDescribeRequest(group_ids=[request.group_id])


def of_share_group(make, prefix="billing", **options):
    """A request about a new share group that has a queue in the topic, and the topic's id."""

    async def request(service):
        group = service.fresh(prefix)
        async with service.kafka("owner") as broker:
            (topic,) = (await broker.ask(reset_request(0, group, TOPIC))).responses
        return make(group, topic.topic_id)

    return kafka(request, **options)


def share_join(group, _):
    return shares.ShareHeartbeatRequest(
        group_id=group, member_id="test", member_epoch=0, subscribed_topic_names=[TOPIC]
    )


def share_take(group, topic_id):
    part = share_fetch.SharePartition(partition_index=0)
    return share_fetch.ShareFetchRequest(
        group_id=group,
        member_id="test",
        share_session_epoch=0,
        topics=[share_fetch.ShareTopic(topic_id=topic_id, partitions=[part])],
    )


def share_offsets(group, _):
    return shares.DescribeShareOffsetsRequest(groups=[shares.AskedShareGroup(group_id=group)])


def share_reset(group, _):
    return reset_request(0, group, TOPIC)


def share_offsets_delete(group, _):
    named = [shares.ShareTopicName(topic_name=TOPIC)]
    return shares.DeleteShareOffsetsRequest(group_id=group, topics=named)


def group_settings(group, _):
    resource = topics.AlteredResource(resource_type=32, resource_name=group, configs=[])
    return topics.AlterConfigsRequest(resources=[resource])


def grow(name):
    return topics.CreatePartitionsRequest(
        topics=[topics.GrownTopic(name=name, count=2)], timeout_ms=10_000
    )


RESOURCE = {"resource_type": TOPIC_RESOURCE, "resource_name": TOPIC}
SETTING = {"name": "retention.ms", "value": "-1"}
ALTERED = topics.AlteredResource(**RESOURCE, configs=[topics.TopicSetting(**SETTING)])
CHANGED = topics.ChangedResource(
    **RESOURCE, configs=[topics.SettingChange(**SETTING, config_operation=SET)]
)
ALL_ACLS = acls_api.DescribeAclsRequest(
    resource_type_filter=1, pattern_type_filter=1, operation=1, permission_type=1
)
DELETE_ACLS = acls_api.DeleteAclsRequest(filters=[replace(ALL_ACLS, principal_filter="User:none")])
DELETE_PASSWORD = passwords_api.AlterPasswordsRequest(
    deletions=[passwords_api.PasswordDeletion(name="none", mechanism=1)]
)
OUTSIDER = {"group_id": CLAIMED, "generation_id": 1, "member_id": "none"}
NO_MEMBER = {"served_with": Error.UNKNOWN_MEMBER_ID}
STRANGER = {"transactional_id": TXN_ID, "producer_id": 1, "producer_epoch": 0}
PARTITION = [txn_admin.ProducersTopic(name=TOPIC, partition_indexes=[0])]
MARKER = txn_admin.TxnMarker(producer_id=1, producer_epoch=0, topics=PARTITION)
NO_PRODUCER = {"served_with": Error.INVALID_PRODUCER_ID_MAPPING}
KAFKA = {
    "ApiVersions": (ANYONE, kafka(session_api.ApiVersionsRequest())),
    "SaslHandshake": (ANYONE, kafka(session_api.SaslHandshakeRequest(mechanism="SCRAM-SHA-256"))),
    "SaslAuthenticate": (
        ANYONE,
        kafka(
            session_api.SaslAuthenticateRequest(auth_bytes=b"n,,n=read,r=test"),
            served_with=Error.ILLEGAL_SASL_STATE,
        ),
    ),
    "InitProducerId": (ANY_USER, kafka(records.InitProducerIdRequest(transaction_timeout_ms=1))),
    "InitProducerId of a transactional id": (
        WRITE,
        kafka(records.InitProducerIdRequest(transactional_id=TXN_ID, transaction_timeout_ms=1)),
    ),
    "FindCoordinator of a transactional id": (
        WRITE,
        kafka(groups.FindCoordinatorRequest(key=TXN_ID, key_type=1)),
    ),
    "AddPartitionsToTxn": (WRITE, kafka(add_partitions(TOPIC), **NO_PRODUCER)),
    "AddPartitionsToTxn of another topic": (NO_USER, kafka(add_partitions("db"))),
    "AddOffsetsToTxn": (
        WRITE,
        kafka(txns.AddOffsetsToTxnRequest(**STRANGER, group_id="billing"), **NO_PRODUCER),
    ),
    # It takes `write` on the id and `read` on the topic, and none of these users has both.
    "TxnOffsetCommit": (NO_USER, kafka(txn_offset_commit())),
    "EndTxn": (WRITE, kafka(txns.EndTxnRequest(**STRANGER, committed=False), **NO_PRODUCER)),
    "ListTransactions": (
        WRITE,
        in_transaction(kafka(txn_admin.ListTransactionsRequest(), shows=TXN_ID)),
    ),
    "DescribeTransactions": (
        WRITE,
        in_transaction(kafka(txn_admin.DescribeTransactionsRequest(transactional_ids=[TXN_ID]))),
    ),
    "DescribeProducers": (READ, kafka(txn_admin.DescribeProducersRequest(topics=PARTITION))),
    "WriteTxnMarkers": (
        WRITE,
        kafka(
            txn_admin.WriteTxnMarkersRequest(markers=[MARKER]), served_with=Error.INVALID_TXN_STATE
        ),
    ),
    "Produce with another id": (NO_USER, kafka(produce_with_another_id)),
    "Metadata": (ANY_GRANT, kafka(topics.MetadataRequest(), shows=TOPIC)),
    "DescribeTopicPartitions": (ANY_GRANT, kafka(topics.DescribePartitionsRequest(), shows=TOPIC)),
    "Metadata that creates a topic": (MANAGE, kafka(auto_create)),
    "DescribeConfigs": (
        ANY_GRANT,
        kafka(topics.DescribeConfigsRequest(resources=[topics.AskedResource(**RESOURCE)])),
    ),
    "Produce": (WRITE, kafka(produce_request)),
    "Fetch": (READ, kafka(fetch_request())),
    "ListOffsets": (READ, kafka(list_offsets())),
    "OffsetForLeaderEpoch": (READ, kafka(leader_epoch())),
    "FindCoordinator": (ANY_USER, kafka(groups.FindCoordinatorRequest(key=CLAIMED))),
    "SyncGroup": (READ, kafka(groups.SyncGroupRequest(**OUTSIDER), **NO_MEMBER)),
    "Heartbeat": (READ, kafka(groups.HeartbeatRequest(**OUTSIDER), **NO_MEMBER)),
    "JoinGroup": (
        READ,
        of_group(
            lambda group: kit.join_request(group, TOPIC),
            members=True,
            served_with=Error.MEMBER_ID_REQUIRED,
        ),
    ),
    "LeaveGroup": (READ, of_group(leave, members=True)),
    "ConsumerGroupHeartbeat": (READ, kafka(join_new_group, shows="partitions=[0")),
    "ConsumerGroupDescribe": (READ, kafka(describe_consumers, shows=TOPIC)),
    "ShareGroupHeartbeat": (READ, of_share_group(share_join, shows="partitions=[0")),
    "ShareGroupDescribe": (
        READ,
        of_share_group(lambda group, _: shares.ShareDescribeRequest(group_ids=[group])),
    ),
    "ShareFetch": (READ, of_share_group(share_take)),
    "ShareAcknowledge": (
        ANY_USER,  # It concerns only the caller's own session.
        kafka(
            share_fetch.ShareAcknowledgeRequest(
                group_id=CLAIMED, member_id="none", share_session_epoch=1
            ),
            served_with=Error.SHARE_SESSION_NOT_FOUND,
        ),
    ),
    "DescribeShareGroupOffsets": (READ, of_share_group(share_offsets, shows=TOPIC)),
    "AlterShareGroupOffsets": (READ, of_share_group(share_reset, CLAIMED)),
    "AlterShareGroupOffsets of any name": (NO_USER, of_share_group(share_reset, "theirs")),
    "DeleteShareGroupOffsets": (READ, of_share_group(share_offsets_delete, CLAIMED)),
    "DeleteShareGroupOffsets of any name": (
        NO_USER,
        of_share_group(share_offsets_delete, "theirs"),
    ),
    "AlterConfigs of a share group": (READ, of_share_group(group_settings)),
    "OffsetCommit": (READ, of_group(offset_commit)),
    "OffsetFetch": (READ, of_group(offset_fetch, shows="committed_offset=1")),
    "OffsetDelete": (READ, of_group(offset_delete)),
    "ListGroups": (READ, of_group(lambda _: groups.ListGroupsRequest(), shows="'{}'")),
    "DescribeGroups": (
        READ,
        of_group(lambda group: groups.DescribeGroupsRequest(groups=[group]), shows="Empty"),
    ),
    "DeleteGroups": (READ, of_group(lambda g: groups.DeleteGroupsRequest(groups_names=[g]))),
    "CreateTopics": (MANAGE, kafka(create_topics)),
    "DeleteTopics": (
        MANAGE,
        of_new_topic(lambda name: topics.DeleteTopicsRequest(topic_names=[name], timeout_ms=1)),
    ),
    "CreatePartitions": (MANAGE, of_new_topic(grow)),
    "DeleteRecords": (MANAGE, kafka(delete_records())),
    "AlterConfigs": (MANAGE, kafka(topics.AlterConfigsRequest(resources=[ALTERED]))),
    "IncrementalAlterConfigs": (MANAGE, kafka(topics.ChangeConfigsRequest(resources=[CHANGED]))),
    "DescribeCluster": (ANY_USER, kafka(cluster_api.DescribeClusterRequest())),
    "DescribeLogDirs": (OPERATE, kafka(cluster_api.DescribeLogDirsRequest())),
    "ElectLeaders": (OPERATE, kafka(replicas_api.ElectLeadersRequest())),
    "AlterPartitionReassignments": (
        OPERATE,
        kafka(replicas_api.AlterReassignmentsRequest(topics=[])),
    ),
    "ListPartitionReassignments": (OPERATE, kafka(replicas_api.ListReassignmentsRequest())),
    # These three neither show nor change anything.
    "DescribeClientQuotas": (ANY_USER, kafka(cluster_api.DescribeClientQuotasRequest())),
    "AlterClientQuotas": (ANY_USER, kafka(cluster_api.AlterClientQuotasRequest(entries=[]))),
    "ListConfigResources": (ANY_USER, kafka(cluster_api.ListConfigResourcesRequest())),
    "CreateAcls": (NO_USER, kafka(creating(acls("none", "allow all cluster")))),
    "DeleteAcls": (NO_USER, kafka(DELETE_ACLS)),
    "DescribeUserScramCredentials": (OPERATE, kafka(passwords_api.DescribePasswordsRequest())),
    "AlterUserScramCredentials": (NO_USER, kafka(DELETE_PASSWORD)),
    "DescribeAcls": (OPERATE, kafka(ALL_ACLS)),
}


# --- HTTP


def http(path, method="GET", *, shows=""):
    async def attempt(service, user):
        group = await service.group(TOPIC) if "group" in path else ""
        status, body = await service.http(user or "", path.format(group), method)
        assert status in (200, 401, 403, 404), body
        return status == 200 and shows.format(group) in str(body)

    return attempt


def change(path):
    """A wrong ``confirm`` is noticed only after the permission, so nothing is changed."""

    async def attempt(service, user):
        status, body = await service.http(user or "", f"{path}&confirm=wrong", "POST")
        assert status in (400, 401, 403, 404), body
        preview = (await service.http(user or "", path, "POST"))[1]
        assert preview.get("may_change", False) == (status == 400), preview
        return status == 400

    return attempt


async def send_message(service, user):
    name = service.fresh("pay.sent")
    async with service.client() as client:
        await client.create_channel(name)
    path = f"/channels/{name}/messages"
    status, body = await service.http(user or "", path, "POST", body={"payload": "a test"})
    assert status in (200, 401, 403, 404), body
    return status == 200


async def tail(service, user):
    """The body never ends, so only the status is read."""
    host, port = service.process.http.split(":")
    reader, writer = await asyncio.open_connection(host, port)
    credential = b64encode(service.keys[user].encode()).decode() if user else ""
    headers = f"Host: {host}\r\n" + (f"Authorization: Basic {credential}\r\n" if user else "")
    writer.write(f"GET /api/v1{CHANNEL}/tail HTTP/1.1\r\n{headers}\r\n".encode())
    status = int((await reader.readline()).split()[1])
    writer.close()
    assert status in (200, 401, 403, 404)
    return status == 200


CHANNEL = f"/channels/{TOPIC}"
HTTP = {
    "/login": (ANY_USER, http("/login", "POST")),
    "/logout": (ANY_USER, http("/logout", "POST")),
    "/channels": (ANY_GRANT, http("/channels", shows=TOPIC)),
    "/channels/{name}": (READ, http(CHANNEL)),
    "/channels/{name}/messages": (READ, http(f"{CHANNEL}/messages")),
    "/channels/{name}/messages to send": (WRITE, send_message),
    "/channels/{name}/partitions": (READ, http(f"{CHANNEL}/partitions", shows="'first_offset': 0")),
    "/history": (OPERATE, http("/history")),
    "/channels/{name}/tail": (READ, tail),
    "/channels/{name}/replicas": (READ, http(f"{CHANNEL}/replicas")),
    "/channels/{name}/subscriptions": (READ, http(f"{CHANNEL}/subscriptions")),
    "/channels/{name}/subscriptions/{subscription}/reset": (
        READ,
        change(f"{CHANNEL}/subscriptions/pay.mail/reset?to=latest"),
    ),
    "/channels/{name}/subscriptions/{subscription}/reset of any name": (
        NO_USER,
        change(f"{CHANNEL}/subscriptions/mail/reset?to=latest"),
    ),
    "/channels/{name}/subscriptions/{subscription}/redrive": (
        READ,
        http("/channels/pay.jobs/subscriptions/pay.pdf/redrive", "POST"),
    ),
    "/channels/{name}/redrives": (READ, http(f"{CHANNEL}/redrives")),
    "/channels/{name}/create": (MANAGE, change("/channels/pay.unborn/create?partitions=1")),
    "/channels/{name}/retention": (MANAGE, change(f"{CHANNEL}/retention?age=1d")),
    "/channels/{name}/delete": (MANAGE, change(f"{CHANNEL}/delete?")),
    "/channels/{name}/delete as a preview": (ANY_GRANT, http(f"{CHANNEL}/delete", "POST")),
    "/channels/{name}/delete with its contents": (
        READ | MANAGE,
        http(f"{CHANNEL}/delete", "POST", shows=" messages ("),
    ),
    "/session": (ANY_USER, http("/session")),
    "/groups": (READ, http("/groups", shows="'{}'")),
    "/groups/{name}/reset": (READ, http(f"/groups/{{}}/reset?topic={TOPIC}&to=latest", "POST")),
    "/transactions": (WRITE, in_transaction(http("/transactions", shows=TXN_ID))),
    "/overview": (OPERATE, http("/overview")),
    "/members": (OPERATE, http("/members")),
    "/members/{name}/drain": (OPERATE, http(f"/members/{NODE}/drain", "POST")),
    "/users": (OPERATE, http("/users")),
    "/doctor": (OPERATE, http("/doctor", "POST")),
    "/logs": (OPERATE, http("/logs")),
    "/logs/{name}": (OPERATE, http("/logs/stream.p0")),
    "/logs/{name}/entries": (OPERATE, http("/logs/application/entries")),
    "/logs/{name}/entries of a pchannel": (NO_USER, http("/logs/stream.p0/entries")),
    "/logs/{name}/entries of the audit trail": (NO_USER, http(f"/logs/audit.{NODE}/entries")),
}

TABLE = {"grpc": GRPC, "kafka": KAFKA, "http": HTTP}


def test_the_table_is_complete():
    served = {
        "grpc": {*map(str, STREAMS), *(kind.__name__ for kind in UNARY)},
        "kafka": {api.name for api in APIS.values()},
        "http": {route.path for route in ROUTES},
    }
    listed = {protocol: {row.split()[0] for row in rows} for protocol, rows in TABLE.items()}
    assert listed == served


@pytest.mark.parametrize(
    ("protocol", "operation"), [(protocol, row) for protocol, rows in TABLE.items() for row in rows]
)
async def test_an_operation_needs_its_grant(service, protocol, operation):
    allowed, attempt = TABLE[protocol][operation]
    users = sorted(ANYONE, key=str)
    assert {user for user in users if await attempt(service, user)} == allowed


BY_NAME = {api.name: api for api in APIS.values()}
LATER = [
    (row, version)
    for row in KAFKA
    for api in [BY_NAME[row.split()[0]]]
    for version in range(api.usual + 1, api.accepted.stop)
]
# In these versions, topics have ids or a request takes many keys.
RESHAPED = [("Produce", 13), ("Fetch", 18), ("OffsetCommit", 10), ("OffsetFetch", 10)]
RESHAPED += [("DeleteTopics", 6), ("FindCoordinator", 6), ("AddPartitionsToTxn", 5)]


@pytest.mark.parametrize(("operation", "version"), in_ci(RESHAPED, LATER))
async def test_later_versions_need_the_same_grant(service, operation, version, monkeypatch):
    monkeypatch.setitem(PINNED, BY_NAME[operation.split()[0]].request, version)
    await test_an_operation_needs_its_grant(service, "kafka", operation)


async def test_the_logs_of_the_service_take_operate_and_read_on_everything(service):
    path = f"/logs/stream.{service.channel.pchannel}/entries?from=0"
    for user in ("auditor", f":{service.secret}"):
        assert PAYLOAD.decode() in str((await service.http(user, path))[1])


async def test_a_grant_covers_partitions_and_no_channel_that_is_named_like_one(service):
    async with service.client() as client:
        await client.create_channel("db", partitions=2)
        await client.create_channels(["db:5432", "solo"])
    for name, is_allowed in (("db:0", True), ("db:1", True), ("db:5432", False), ("solo:0", False)):
        assert await http(f"/channels/{name}/messages")(service, "db") == is_allowed, name
        assert await http(f"/channels/{name}")(service, "db") == is_allowed, name
    assert await kafka(fetch_request("db", 1))(service, "db")
    assert not await kafka(fetch_request("db", 5432))(service, "db")
    assert not await kafka(fetch_request("db:5432", 0))(service, "db")


async def test_a_user_with_a_colon_in_the_name_logs_in_to_the_console(service):
    assert await http("/groups")(service, "team:ann")


@pytest.mark.asyncio(loop_scope="module")
async def test_a_large_part_without_credentials_gets_a_clear_refusal(service):
    """The server answers while the part is still being sent."""
    request = replace(await put_part(service), data=bytes(4 << 20))
    async with endpoint(service, None) as there:
        for _ in range(5):
            calls = (there.call(request) for _ in range(8))
            errors = await asyncio.gather(*calls, return_exceptions=True)
            assert {error.refusal.kind for error in errors} == {ErrorCode.DENIED}, errors
