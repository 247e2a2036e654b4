"""Who may change what: every request and command that changes anything, and what it needs.

A row has alternatives, each of which lists permissions on the object itself. ``OWNER`` stands for
the user who created the object. ``test_changes.py`` compares these lists with the code and tries the
requests, and ``tests/integration/access/test_changing_commands.py`` tries the console and the
commands. A row's first word or words are the name of its request, and the rest follows a colon.
"""

from tests.compatibility.golden.interface import commands
from tests.kit.requests import requests_of

from woodpecker.kafka.wire.apis import APIS
from woodpecker.server.console.routes import ROUTES
from woodpecker.streaming.core.access.grants import Right
from woodpecker.streaming.transport.services import StreamKind

OWNER = "owner"
HERE, ELSEWHERE = "pay*", "shop*"  # the first matches the channels, and also their readers' names

NOBODY = ()  # it takes the cluster's secret, an ACL, or permissions on all channels
WRITE, MANAGE, OPERATE = ("write",), ("manage",), ("operate",)
THEIRS = (OWNER, "read manage", "read use")
THEIR_REPLICA = (OWNER, "manage", "save use")
THEIR_MEMBER = (OWNER, "read manage", "use")  # as in Kafka, membership needs no topic


def _listed(text):
    return [" ".join(one.split()) for one in text.split(",")]


NATIVE = {
    "Produce": WRITE, "Broadcast": WRITE, "SendBroadcast": WRITE,
    "CreateChannel": MANAGE, "ChangeChannel": MANAGE, "ChangeChannel: partitions": MANAGE,
    "ChangeChannel: an expiry": MANAGE,  # with ACLs, it also needs that of DeleteChannel
    "DeleteChannel": MANAGE, "FinishChannel": MANAGE, "AppendControl: trim": MANAGE,
    "PromoteMirror": MANAGE, "RevertMirror": MANAGE,
    "AppendMirrored": ("write manage",), "CommitMirrored": ("read write manage",),
    "OpenCursor": THEIRS, "OpenCursor: a new one": ("read",), "ScopeSubscription": THEIRS,
    "CommitCursor": THEIRS, "CommitCursor: reset": THEIRS, "DeleteCursor": THEIRS,
    "OpenShared": THEIRS, "OpenShared: a new one": ("read",), "Work": THEIRS,
    "ResetQueue": THEIRS, "RemoveQueue": THEIRS, "RedriveJobs": THEIRS,
    "RegisterReplica": THEIR_REPLICA, "RegisterReplica: a new one": ("save", "manage"),
    "RegisterReplica: trimming": MANAGE, "BeginSave": (OWNER, "read manage", "read save use"),
    "FinishSave": THEIR_REPLICA, "AbortSave": THEIR_REPLICA, "ReportDamage": THEIR_REPLICA,
    "DeleteReplica": THEIR_REPLICA, "AdoptSnapshots": MANAGE,
    # It moves no clock beyond the highest of the channel's logs.
    "AlignTicks": ("read",),
    # Its name has the random token of a save, which only the saver knows.
    "PutPart": ("save", "manage"),
    **dict.fromkeys(
        _listed("AddPchannels, Drain, Freeze, Move, Rebalance, ResumeBroadcast, SetPolicy"), OPERATE
    ),
    **dict.fromkeys(
        _listed(
            """AdoptRestore, AgreeOnKeys, AppendControl, Assign, BeginRestore, ChangeQueue,
            ConfigureShareGroup, CreateQueue, FindTxn, FinishPartition, FinishRestore,
            GuardPartition, PauseLog, PromotePartitions,
            Release, RestoreGroup, RestoreShareGroup, RevertPartitions, Roll, SetDefaultRetention,
            SetHold, SplitLog, WriteTxnMarkers, DeletePartition"""
        ),
        NOBODY,
    ),
}  # fmt: skip
KAFKA = {
    "Produce": WRITE, "InitProducerId": WRITE, "AddPartitionsToTxn": WRITE, "EndTxn": WRITE,
    "AddOffsetsToTxn": WRITE, "WriteTxnMarkers": WRITE,
    "CreateTopics": MANAGE, "Metadata": MANAGE, "DeleteTopics": MANAGE, "DeleteRecords": MANAGE,
    "CreatePartitions": MANAGE, "AlterConfigs": MANAGE, "IncrementalAlterConfigs": MANAGE,
    "IncrementalAlterConfigs: an expiry": MANAGE,  # with ACLs, it also needs that of DeleteTopics
    "OffsetCommit": THEIRS, "OffsetCommit: a new group": ("read",), "OffsetCommit: a member's": THEIRS,
    "TxnOffsetCommit": ("read write manage", "read write use"),
    "OffsetDelete": THEIRS, "DeleteGroups": THEIRS, "JoinGroup": THEIR_MEMBER, "LeaveGroup": THEIR_MEMBER,
    "SyncGroup": THEIR_MEMBER, "Heartbeat": THEIR_MEMBER,
    "ConsumerGroupHeartbeat": THEIR_MEMBER, "ShareGroupHeartbeat": THEIR_MEMBER,
    "ShareFetch": THEIRS, "ShareAcknowledge": THEIRS,
    "AlterShareGroupOffsets": THEIRS, "DeleteShareGroupOffsets": THEIRS,
    "DeleteGroups: a share group": THEIRS, "IncrementalAlterConfigs: a share group": THEIRS,
    "ShareFetch: a native queue": THEIRS,
    "AlterShareGroupOffsets: a new group for a native queue": (OWNER, "read manage"),
    "ElectLeaders": OPERATE, "AlterPartitionReassignments": OPERATE,
    "CreateAcls": NOBODY, "DeleteAcls": NOBODY, "AlterUserScramCredentials": NOBODY,
}  # fmt: skip
CONSOLE = {
    "/channels/{name}/create": MANAGE, "/channels/{name}/retention": MANAGE,
    "/channels/{name}/delete": MANAGE, "/channels/{name}/messages": WRITE,
    "/channels/{name}/subscriptions/{subscription}/reset": THEIRS,
    "/channels/{name}/subscriptions/{subscription}/reset: a queue": THEIRS,
    "/channels/{name}/subscriptions/{subscription}/redrive": THEIRS,
    "/groups/{name}/reset": THEIRS, "/members/{name}/drain": OPERATE,
}  # fmt: skip
COMMANDS = {
    "produce": WRITE, "broadcast send": WRITE,
    "channel create": MANAGE, "channel alter": MANAGE, "channel delete": MANAGE,
    "channel finish": MANAGE, "channel trim": ("read manage",),
    "subscribe": THEIRS, "subscription alter": THEIRS, "subscription reset": THEIRS,
    "subscription delete": THEIRS, "group reset": THEIRS, "group delete": THEIRS,
    "replica delete": THEIR_REPLICA,
}  # fmt: skip
CHANGING = {"native": NATIVE, "kafka": KAFKA, "console": CONSOLE, "commands": COMMANDS}


# A loader's lease and a node's report concern only the session that sends them, and the service
# ignores Kafka's client quotas.
OTHERS = {
    "native": _listed(
        """BeginLoad, CheckBroadcast, CheckMode, CheckPositions, Consume, DescribeCluster,
        DescribeMirrored, DescribeReplicas, DescribeTransaction, Discover, EndLoad, GetBroadcast,
        GetCommitted, GetDefaultRetention, GetPart, GetReadPoint, GetReadPoints, ListBroadcasts,
        ListChannels, ListCopiedGroups, ListCursors, ListEnds, ListHolds, ListQueues,
        GetErasure, ListLetterSenders, ListMovedKeys, ListSlowestGroups, Locate, LocateLast,
        MeasureIdleness,
        MeasureBacklog, Prove, Reach, ReportReplicas, ScrubLog, Status, SyncCatalog, VerifyTxn"""
    ),
    "kafka": _listed(
        """AlterClientQuotas, ApiVersions, ConsumerGroupDescribe, DescribeAcls,
        DescribeClientQuotas, DescribeCluster, DescribeConfigs, DescribeGroups, DescribeLogDirs,
        DescribeProducers, DescribeShareGroupOffsets, DescribeTopicPartitions,
        DescribeTransactions, DescribeUserScramCredentials, Fetch, FindCoordinator,
        ListConfigResources, ListGroups, ListOffsets, ListPartitionReassignments, ListTransactions,
        OffsetFetch, OffsetForLeaderEpoch, SaslAuthenticate, SaslHandshake, ShareGroupDescribe"""
    ),
    "console": _listed("/login, /logout, /doctor"),
    "commands": _listed(
        # These only read.
        """status, channel list, channel describe, channel bookmark, channel verify, consume,
        subscription list, subscription describe, replica list, replica describe, group list,
        group describe, transaction list, transaction describe, txn describe, broadcast list,
        broadcast show, mirror status, iceberg status, cluster status, node list, node show,
        assignment list, docs, config explain, plan,"""
        # These need the store's credentials, whose holder may do everything.
        """up, ui, doctor, log create, log list, log describe, log alter, log end, log delete,
        log trim, log verify, log gc, log recover, append, read, cursor list, cursor show,
        cursor commit, cursor delete, segment list, segment show, segment fence, segment seal,
        backup, restore, backups list, backups verify, backups prune, backups delete, repair,
        export, import, user add, user password, user list, user groups, user remove, user grant,
        user revoke, user renew-secret, acl add, acl list, acl remove, quota set, quota list,
        quota remove, audit, cluster mode, cluster upgrade, cluster secret, cluster open,
        node forget, node serve, coordinator serve, logstore serve, dev cluster, dev kafka,"""
        # These need a source, a table or a cluster, and send the requests above as their user.
        """subscription redrive, transaction abort, broadcast resume, mirror run, mirror promote,
        mirror revert, iceberg run, cluster rebalance, cluster retention, node drain,
        node cancel-drain, assignment move, assignment freeze, assignment policy, assignment add,
        bench append, bench overview, bench kafka, bench stream, bench lasting, bench targets"""
    ),
}


def in_the_code():
    """Return the names of all requests and commands, and of the console's routes other than GET."""
    paths = {path.removeprefix("woodpecker ") for path in commands()} - {"woodpecker"}
    return {
        "native": {*map(str, StreamKind), *(kind.__name__ for kind in requests_of())},
        "kafka": {api.name for api in APIS.values()},
        "console": {route.path for route in ROUTES if route.method != "GET"},
        "commands": {one for one in paths if not any(p.startswith(f"{one} ") for p in paths)},
    }


def undecided():
    """Return what only the code has, or only this table."""
    return {
        (door, name)
        for door, names in in_the_code().items()
        for name in names ^ ({row.partition(":")[0] for row in CHANGING[door]} | {*OTHERS[door]})
    }


def _columns():
    found = {OWNER: ["read", "save"]}
    for right in Right:
        found[right] = [right]
        found[" ".join(dict.fromkeys(("read", right)))] = list(dict.fromkeys(("read", right)))
        if right is not Right.OPERATE:
            found[f"read and {right} elsewhere"] = ["read", f"{right} {ELSEWHERE}"]
            found[f"{right} elsewhere"] = [f"{right} {ELSEWHERE}"]
    for rows in CHANGING.values():
        found |= {one: one.split() for row in rows.values() for one in row if one != OWNER}
    return {
        str(user): [one if " " in one or one == "operate" else f"{one} {HERE}" for one in grants]
        for user, grants in found.items()
    }


COLUMNS = _columns()
"""The grants of each user: every permission alone and with ``read``, here and elsewhere."""


def allowed(needs):
    """Return the users who have one of a row's alternatives."""
    found = set()
    for user, grants in COLUMNS.items():
        held = {one.split()[0] for one in grants if ELSEWHERE not in one}
        held |= {OWNER} if user == OWNER else set()
        if any(held.issuperset(one.split()) for one in needs):
            found.add(user)
    return found
