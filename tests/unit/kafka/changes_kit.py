"""The attempts behind the rows of ``changes_table.py`` for gRPC and Kafka's protocol.

Each takes a ``Scene``, lets the owner create what the request is about, and returns the request. It
may instead return a function that takes a user and makes the attempt.
"""

from dataclasses import MISSING, fields, replace

from tests.integration.access.access_kit import join_request
from tests.kit.requests import requests_of
from tests.unit.kafka import share_kit
from tests.unit.kafka.acl_kit import acls, creating, upsertion
from tests.unit.kafka.changes_table import NATIVE, NOBODY, OWNER
from tests.unit.kafka.service_kit import batch, produce_request
from tests.unit.kafka.test_group_admin import commit, join_as_consumer
from tests.unit.kafka.txn_kit import txn_batch

from woodpecker.kafka.wire import acls_api, passwords_api, replicas_api
from woodpecker.kafka.wire import consumer_groups_api as consumers
from woodpecker.kafka.wire import groups_api as groups
from woodpecker.kafka.wire import records_api as records
from woodpecker.kafka.wire import share_groups_api as shares
from woodpecker.kafka.wire import topics_api as topics
from woodpecker.kafka.wire import transaction_admin_api as txn_admin
from woodpecker.kafka.wire import transactions_api as txns
from woodpecker.streaming import requests, standalone, work_frames
from woodpecker.streaming.core.groups.records import home_of
from woodpecker.streaming.core.replicas.names import part_name
from woodpecker.streaming.core.replicas.records import KeepOptions
from woodpecker.streaming.core.values import Start, StartForm
from woodpecker.streaming.requests import mirror, replicas
from woodpecker.streaming.requests.adoption import AdoptSnapshots
from woodpecker.streaming.requests.broadcasts import SendBroadcast
from woodpecker.streaming.requests.cluster import AlignTicks
from woodpecker.streaming.requests.finishing import FinishChannel
from woodpecker.streaming.requests.parts import PutPart
from woodpecker.streaming.requests.queues import RedriveJobs
from woodpecker.streaming.requests.splits import Rebalance

EARLIEST = Start(form=StartForm.EARLIEST)
TOPIC, GROUP, SET = 2, 32, 0
# Nothing that ``Scene.state`` has shows that these were served, so their responses decide.
WITHOUT_TRACE = {
    "native": {
        *("AddPchannels", "Drain", "Freeze", "Move", "Rebalance", "ResumeBroadcast", "SetPolicy"),
        "AlignTicks",
        *(
            "AdoptSnapshots",
            "PutPart",
            "ReportDamage",
            "FinishSave",
            "OpenShared",
            "Work",
            "RedriveJobs",
        ),
        *(row for row, needs in NATIVE.items() if needs == NOBODY),
    },
    "kafka": {"ElectLeaders", "AlterPartitionReassignments", "Heartbeat", "SyncGroup"},
}


class Scene:
    """A new channel with three messages, and the name of whatever reads it."""

    def __init__(self, company, number):
        self.company = company
        self.topic, self.name = f"pay{number}", f"pay{number}.theirs"
        self.replica = replicas.ReplicaRef(channel=self.topic, name=self.name)

    async def begin(self):
        self.info = await self.as_member(
            requests.CreateChannel(name=self.topic, request=self.topic)
        )
        self.where = {"pchannel": self.info.pchannel, "vcid": self.info.vcid}
        self.new = f"{self.topic}.new"
        await self.company.kafka().produce(self.topic, batch(b"1", b"2", b"3"))

    def as_member(self, request):
        return self.company.call(None, request)

    def as_owner(self, request):
        return self.company.call(OWNER, request)

    async def state(self):
        """Return all that is known of this scene's channels and readers, and the access rules."""
        service, found = self.company.service, []
        channels = [
            one for name in (self.topic, self.new) if (one := service.catalog.channels.get(name))
        ]
        vcids = {channel.vcid for channel in channels}
        for fold in self.company.folds():
            for table in (fold.vchannels, fold.offsets, fold.mirrors, fold.open_txns):
                found += [table.get(vcid) for vcid in vcids]
            for table in (fold.subscriptions, fold.queues, fold.owners, fold.holds):
                found += [(key, table[key]) for vcid in vcids for key in table.keys_of(vcid)]
            found += [
                table.get(self.name)
                for table in (
                    *(fold.groups, fold.consumer_groups, fold.share_groups, fold.group_owners),
                    *(fold.pending_offsets, fold.transactional_ids),
                )
            ]
        for owner in service.node.owners.values():
            queue = owner.serving and owner.serving.queues.find(self.info.vcid, self.name)
            found.append(queue and queue.describe().running)
        keepers = service._coordinator.leadership.replicas._channels.get(self.info.vcid)
        log = service.context.groups.log_of(self.name)
        return [
            [one for one in found if one is not None],
            channels,
            [one.record for one in (keepers.keepers.values() if keepers else ()) if one.record],
            set(service.context.coordinator.find(self.name).group.members),
            set(service.context.share_states.of(log, self.name).members),
            service.context.authorizer.rules,
        ]


# --- gRPC


def plain(make):
    """For a request that needs no preparation."""

    async def prepare(scene):
        return make(scene)

    return prepare


def of_members(kind):
    """Return a request that names the scene wherever it can. Only members may send it."""

    def make(scene):
        given = scene.where | {"group": scene.name, "kind": "vc-keep"}
        given["name"] = scene.name if kind.__name__.endswith("Queue") else scene.topic
        required = [one for one in fields(kind) if one.default is one.default_factory is MISSING]
        return kind(
            **{one.name: given.get(one.name, "" if one.type is str else 0) for one in required}
        )

    return plain(make)


async def produce(scene):
    async def attempt(user):
        async with (await scene.company.channel(user, scene.topic)).producer() as producer:
            await producer.send(b"4")

    return attempt


async def trim(scene):
    end = (await scene.as_member(requests.GetReadPoint(**scene.where))).position
    return requests.AppendControl(**scene.where, term=end.term, kind="vc-trim", trim_before=end.seq)


async def revert(scene):
    empty = await scene.as_member(requests.CreateChannel(name=scene.new, request=scene.new))
    return mirror.RevertMirror(
        name=scene.new, vcid=empty.vcid, partitions=1, servers="kafka:9092", topic_id="c/t"
    )


async def a_mirror(scene):
    return await scene.as_member(await revert(scene))


async def promote(scene):
    return mirror.PromoteMirror(name=scene.new, vcid=(await a_mirror(scene)).vcid, force=True)


async def append_mirrored(scene):
    info = await a_mirror(scene)
    copied = mirror.CopiedRange(vcid=info.vcid, expected_end=0, end=1)
    return mirror.AppendMirrored(pchannel=info.pchannel, ranges=[copied])


async def commit_mirrored(scene):
    copied = mirror.CopiedOffset(name=scene.new, vcid=(await a_mirror(scene)).vcid, offset=0)
    homes = (await scene.as_member(mirror.CommitMirrored(pchannel="p0", group="g"))).homes
    home = f"p{home_of(scene.name, homes)}"
    return mirror.CommitMirrored(pchannel=home, group=scene.name, offsets=[copied])


def open_cursor(scene, nonce="another"):
    return requests.OpenCursor(**scene.where, cursor=scene.name, start=EARLIEST, nonce=nonce)


def of_subscription(make):
    async def prepare(scene):
        state = await scene.as_owner(open_cursor(scene, "first"))
        end = (await scene.as_member(requests.GetReadPoint(**scene.where))).position
        return make(scene, {"cursor": scene.name, "generation": state.generation, "done": end})

    return prepare


def open_shared(scene):
    return work_frames.OpenShared(**scene.where, name=scene.name, start=EARLIEST)


def of_queue(make):
    async def prepare(scene):
        await scene.as_owner(open_shared(scene))
        return make(scene)

    return prepare


def work(scene):
    async def attempt(user):
        stream = scene.company.endpoint(user).work()
        try:
            leader = scene.company.service.node.leader_of(scene.info.pchannel)
            life = {"term": leader.term, "incarnation": leader.context.incarnation}
            await stream.send(work_frames.WorkHello(pchannel=leader.name, **life))
            await stream.send(work_frames.Join(worker=1, vcid=scene.info.vcid, name=scene.name))
            while not isinstance(frame := await stream.receive(), work_frames.Joined):
                if isinstance(frame, work_frames.WorkerEnded):
                    return frame
        finally:
            stream.cut()

    return attempt


def of_replica(make):
    """For a request about a replica whose owner has begun a save."""

    async def prepare(scene):
        begun = await scene.as_owner(replicas.BeginSave(replica=scene.replica, session="first"))
        return make(
            scene, begun, {"replica": scene.replica, "number": begun.number, "token": begun.token}
        )

    return prepare


def register(scene, **keep):
    return replicas.RegisterReplica(replica=scene.replica, keep=KeepOptions(**keep))


def put_part(scene, begun, _):
    part = part_name(begun.number, begun.token, 0)
    return PutPart(replica=scene.replica, prefix=begun.folder.prefix, part=part, data=b"x")


def broadcast(kind):
    return plain(lambda s: kind(key=s.name, targets=[s.topic], payload=b"x"))


def fixed(request):
    return plain(lambda _: request)


NODE = standalone.NAME
ATTEMPTS = {"native": {
    **{kind.__name__: of_members(kind) for kind in requests_of() if NATIVE.get(kind.__name__) == NOBODY},
    "Produce": produce,
    "Broadcast": broadcast(requests.Broadcast),
    "SendBroadcast": broadcast(SendBroadcast),
    "CreateChannel": plain(lambda s: requests.CreateChannel(name=s.new, request=s.new)),
    "ChangeChannel": plain(lambda s: requests.ChangeChannel(name=s.topic, retention_age_s=9**9)),
    "ChangeChannel: partitions": plain(lambda s: requests.ChangeChannel(name=s.topic, partitions=2)),
    "ChangeChannel: an expiry": plain(lambda s: requests.ChangeChannel(
        name=s.topic, attributes=(("kafka.woodpecker.expire.after.s", str(9**9)),))),
    "DeleteChannel": plain(lambda s: requests.DeleteChannel(name=s.topic, request=s.name)),
    "FinishChannel": plain(lambda s: FinishChannel(name=s.topic)),
    "AppendControl: trim": trim,
    "PromoteMirror": promote,
    "RevertMirror": revert,
    "AppendMirrored": append_mirrored,
    "CommitMirrored": commit_mirrored,
    "OpenCursor": of_subscription(lambda s, _: open_cursor(s)),
    "OpenCursor: a new one": plain(open_cursor),
    "ScopeSubscription": of_subscription(lambda s, _: requests.ScopeSubscription(
        name=s.topic, vcid=s.info.vcid, subscription=s.name, is_single=True)),
    "CommitCursor": of_subscription(lambda s, end: requests.CommitCursor(**s.where, **end)),
    "CommitCursor: reset": of_subscription(lambda s, end: requests.CommitCursor(**s.where, **end, reset=True)),
    "DeleteCursor": of_subscription(lambda s, _: requests.DeleteCursor(**s.where, cursor=s.name)),
    "OpenShared": of_queue(open_shared),
    "OpenShared: a new one": plain(open_shared),
    "Work": of_queue(work),
    "ResetQueue": of_queue(lambda s: requests.ResetQueue(**s.where, name=s.name, offset=3)),
    "RedriveJobs": of_queue(lambda s: RedriveJobs(**s.where, name=s.name)),
    "RemoveQueue": of_queue(lambda s: requests.RemoveQueue(**s.where, name=s.name)),
    "RegisterReplica": of_replica(lambda s, *_: register(s, snapshots=9)),
    "RegisterReplica: a new one": plain(register),
    "RegisterReplica: trimming": of_replica(lambda s, *_: register(s, snapshots=9, trims=True)),
    "BeginSave": of_replica(lambda s, *_: replicas.BeginSave(replica=s.replica, session="first")),
    "FinishSave": of_replica(lambda _s, _b, save: replicas.FinishSave(**save)),
    "AbortSave": of_replica(lambda _s, _b, save: replicas.AbortSave(**save)),
    "ReportDamage": of_replica(lambda _s, _b, save: replicas.ReportDamage(**save, problem="lost")),
    "DeleteReplica": of_replica(lambda s, *_: replicas.DeleteReplica(replica=s.replica, force=True)),
    "AdoptSnapshots": plain(lambda s: AdoptSnapshots(
        replica=s.replica, old_name=s.name, log="elsewhere", has_heads=True)),
    "PutPart": of_replica(put_part),
    "AlignTicks": plain(lambda s: AlignTicks(name=s.topic, vcid=s.info.vcid)),
    "AddPchannels": fixed(requests.AddPchannels(count=standalone.PCHANNELS)),
    "Drain": fixed(requests.Drain(node=NODE, draining=False)),
    "Freeze": fixed(requests.Freeze(node=NODE, frozen=False)),
    "Move": fixed(requests.Move(pchannel="p0", node=NODE)),
    "Rebalance": fixed(Rebalance(dry_run=True)),
    "ResumeBroadcast": fixed(requests.ResumeBroadcast(key="none")),
    "SetPolicy": fixed(requests.SetPolicy(expected_nodes=1)),
}}  # fmt: skip


# --- Kafka


def in_transaction(make, *, has_written=False):
    """For a request about the open transaction of a producer that has added the group."""

    async def prepare(scene):
        client = scene.company.kafka()
        producer = await client.ask(init_producer(scene))
        who = {"producer_id": producer.producer_id, "producer_epoch": producer.producer_epoch}
        who["transactional_id"] = scene.name
        await commit(scene.company.kafka(OWNER), scene.name, scene.topic, 1)
        await client.ask(txns.AddOffsetsToTxnRequest(**who, group_id=scene.name))
        if has_written:
            await client.ask(add_partitions(scene, who))
            data = txn_batch(producer.producer_id, producer.producer_epoch, 0, b"4")
            await client.ask(
                replace(produce_request(scene.topic, data), transactional_id=scene.name)
            )
        return make(scene, who)

    return prepare


def init_producer(scene):
    return records.InitProducerIdRequest(
        transactional_id=scene.name, transaction_timeout_ms=600_000
    )


def add_partitions(scene, who):
    named = who | {"topics": [txns.AddedTopic(name=scene.topic, partitions=[0])]}
    return txns.AddPartitionsToTxnRequest(**{f"v3_and_below_{k}": v for k, v in named.items()})


def abort(scene, who):
    where = [txn_admin.ProducersTopic(name=scene.topic, partition_indexes=[0])]
    marker = txn_admin.TxnMarker(
        producer_id=who["producer_id"], producer_epoch=who["producer_epoch"], topics=where
    )
    return txn_admin.WriteTxnMarkersRequest(markers=[marker])


def commit_in_transaction(scene, who):
    part = txns.TxnCommittedPartition(partition_index=0, committed_offset=3)
    topic = txns.TxnCommittedTopic(name=scene.topic, partitions=[part])
    return txns.TxnOffsetCommitRequest(**who, group_id=scene.name, topics=[topic])


def offset_commit(scene, **member):
    part = groups.CommittedPartition(partition_index=0, committed_offset=3)
    topic = groups.CommittedTopic(name=scene.topic, partitions=[part])
    return groups.OffsetCommitRequest(group_id=scene.name, topics=[topic], **member)


def offset_delete(scene):
    part = groups.OffsetDeletePartition(partition_index=0)
    topic = groups.OffsetDeleteTopic(name=scene.topic, partitions=[part])
    return groups.OffsetDeleteRequest(group_id=scene.name, topics=[topic])


def of_group(make):
    async def prepare(scene):
        await commit(scene.company.kafka(OWNER), scene.name, scene.topic, 1)
        return make(scene)

    return prepare


def of_member(make):
    """For a request that has the id of the owner's consumer, which a description reveals."""

    async def prepare(scene):
        joined = await join_as_consumer(scene.company.kafka(OWNER), scene.name, [scene.topic])
        return make(scene, joined.member_id, joined.generation_id)

    return prepare


def member_request(kind):
    return of_member(
        lambda s, key, number: kind(group_id=s.name, member_id=key, generation_id=number)
    )


def sharer(scene, user, group=""):
    client = scene.company.kafka(user)
    return share_kit.Sharer(client, name=user, topics=[scene.topic], group=group or scene.name)


def of_share_group(make):
    async def prepare(scene):
        await share_kit.configure(scene.company.kafka(OWNER), share_kit.EARLIEST, scene.name)
        first = await sharer(scene, OWNER).heartbeat()
        scene.assigned = first.assigned
        await first.leave()
        return make(scene)

    return prepare


def of_native_queue(make):
    async def prepare(scene):
        await scene.as_owner(open_shared(scene))
        scene.assigned = (await sharer(scene, OWNER, f"other{scene.topic}").heartbeat()).assigned
        return make(scene)

    return prepare


def share_join(scene):
    return shares.ShareHeartbeatRequest(
        group_id=scene.name, member_id="new", member_epoch=0, subscribed_topic_names=["other"]
    )


def share_fetch(scene, *, acknowledges=False):
    async def attempt(user):
        member = sharer(scene, user)
        member.assigned = scene.assigned
        await member.fetch(max_wait_ms=100)
        if acknowledges:
            await member.acknowledge(share_kit.said(0, 2, 1))

    return attempt


def share_reset(scene):
    return share_kit.reset_request(3, scene.name, scene.topic)


def delete_group(scene):
    return groups.DeleteGroupsRequest(groups_names=[scene.name])


def change(kind, name, setting, value):
    changes = [topics.SettingChange(name=setting, value=value, config_operation=SET)]
    resource = topics.ChangedResource(resource_type=kind, resource_name=name, configs=changes)
    return topics.ChangeConfigsRequest(resources=[resource])


def alter(scene):
    given = [topics.TopicSetting(name="retention.ms", value=str(9**12))]
    resource = topics.AlteredResource(resource_type=TOPIC, resource_name=scene.topic, configs=given)
    return topics.AlterConfigsRequest(resources=[resource])


def delete_records(scene):
    part = records.DeleteRecordsPartition(partition_index=0, offset=2)
    topic = records.DeleteRecordsTopic(name=scene.topic, partitions=[part])
    return records.DeleteRecordsRequest(topics=[topic], timeout_ms=10_000)


async def delete_acls(scene):
    given = acls("somebody", f"allow read group {scene.name}")
    await scene.company.kafka().ask(creating(given))
    any_acl = {"resource_type_filter": 1, "pattern_type_filter": 1, "operation": 1}
    return acls_api.DeleteAclsRequest(
        filters=[acls_api.DescribeAclsRequest(**any_acl, permission_type=1)]
    )


ATTEMPTS["kafka"] = {
    "Produce": plain(lambda s: produce_request(s.topic, batch(b"4"))),
    "InitProducerId": in_transaction(lambda s, _: init_producer(s)),
    "AddPartitionsToTxn": in_transaction(add_partitions),
    "AddOffsetsToTxn": in_transaction(lambda _, who: txns.AddOffsetsToTxnRequest(**who, group_id="new")),
    "EndTxn": in_transaction(lambda _, who: txns.EndTxnRequest(**who, committed=False)),
    "WriteTxnMarkers": in_transaction(abort, has_written=True),
    "TxnOffsetCommit": in_transaction(commit_in_transaction),
    "CreateTopics": plain(lambda s: topics.CreateTopicsRequest(
        topics=[topics.NewTopic(name=s.new, num_partitions=1, replication_factor=1)])),
    "Metadata": plain(lambda s: topics.MetadataRequest(topics=[topics.MetadataTopic(name=s.new)])),
    "DeleteTopics": plain(lambda s: topics.DeleteTopicsRequest(topic_names=[s.topic], timeout_ms=10_000)),
    "DeleteRecords": plain(delete_records),
    "CreatePartitions": plain(lambda s: topics.CreatePartitionsRequest(
        topics=[topics.GrownTopic(name=s.topic, count=2)], timeout_ms=10_000)),
    "AlterConfigs": plain(alter),
    "IncrementalAlterConfigs": plain(lambda s: change(TOPIC, s.topic, "retention.ms", str(9**12))),
    "IncrementalAlterConfigs: an expiry": plain(
        lambda s: change(TOPIC, s.topic, "woodpecker.expire.after.s", str(9**9))),
    "OffsetCommit": of_group(offset_commit),
    "OffsetCommit: a new group": plain(offset_commit),
    "OffsetCommit: a member's": of_member(
        lambda s, key, number: offset_commit(s, member_id=key, generation_id_or_member_epoch=number)),
    "OffsetDelete": of_group(offset_delete),
    "DeleteGroups": of_group(delete_group),
    "JoinGroup": of_group(lambda s: join_request(s.name, s.topic, instance="new")),
    "LeaveGroup": of_member(lambda s, key, _: groups.LeaveGroupRequest(
        group_id=s.name, members=[groups.LeavingMember(member_id=key)])),
    "SyncGroup": member_request(groups.SyncGroupRequest),
    "Heartbeat": member_request(groups.HeartbeatRequest),
    "ConsumerGroupHeartbeat": of_group(lambda s: consumers.ConsumerHeartbeatRequest(
        group_id=s.name, member_id="new", member_epoch=0, rebalance_timeout_ms=10_000,
        subscribed_topic_names=["other"], topic_partitions=[])),
    "ShareGroupHeartbeat": of_share_group(share_join),
    "ShareFetch": of_share_group(share_fetch),
    "ShareAcknowledge": of_share_group(lambda s: share_fetch(s, acknowledges=True)),
    "AlterShareGroupOffsets": of_share_group(share_reset),
    "DeleteShareGroupOffsets": of_share_group(lambda s: shares.DeleteShareOffsetsRequest(
        group_id=s.name, topics=[shares.ShareTopicName(topic_name=s.topic)])),
    "DeleteGroups: a share group": of_share_group(delete_group),
    "IncrementalAlterConfigs: a share group": of_share_group(
        lambda s: change(GROUP, s.name, "share.record.lock.duration.ms", "20000")),
    "ShareFetch: a native queue": of_native_queue(share_fetch),
    "AlterShareGroupOffsets: a new group for a native queue": of_native_queue(share_reset),
    "ElectLeaders": fixed(replicas_api.ElectLeadersRequest()),
    "AlterPartitionReassignments": fixed(replicas_api.AlterReassignmentsRequest(topics=[])),
    "CreateAcls": fixed(creating(acls("somebody", "allow all cluster"))),
    "DeleteAcls": delete_acls,
    "AlterUserScramCredentials": fixed(
        passwords_api.AlterPasswordsRequest(upsertions=[upsertion(OWNER, "guessed")])),
}  # fmt: skip
