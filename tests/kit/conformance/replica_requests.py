"""A sample of each request about replicas with its reply, and of what the service stores of them."""

from dataclasses import replace
from typing import Any

from woodpecker.log.rules.channel_snapshots import SnapshotPosition
from woodpecker.streaming.core.replicas.garbage import FolderSweep
from woodpecker.streaming.core.replicas.records import (
    FILES,
    KeepOptions,
    KeepPolicy,
    ListedSnapshot,
    ReplicaRecord,
    SaveLease,
    SnapshotFolder,
    SnapshotHead,
    SnapshotObject,
)
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.requests import Done, Request
from woodpecker.streaming.requests import replicas as asked
from woodpecker.streaming.requests.adoption import AdoptionStep, AdoptSnapshots
from woodpecker.streaming.requests.parts import GetPart, PartData, PartStored, PutPart

_ID, _TOKEN = "a" * 32, "b" * 32
_REF = asked.ReplicaRef(channel="rows:1", name="search", vcid=5, is_whole=False)
_KEEP = KeepPolicy(snapshots=3, history_s=600, trims=True)
_GIVEN = KeepOptions(snapshots=3, history_s=600, trims=True)
_FOLDER = SnapshotFolder(prefix=f"woodpecker.replicas/{_ID}.4/", log="saved", store="s3://other")
_POSITIONS = (SnapshotPosition(9, 1, 1_000, 7, 2, 5, 900, (4, 1)), SnapshotPosition(0))
_OBJECTS = (SnapshotObject(name=f"{7:020}-{_TOKEN}-000000", size=300, digest="c" * 32),)
_SAVE: dict[str, Any] = {"replica": _REF, "number": 7, "token": _TOKEN}

HEAD = SnapshotHead(
    replica="search", partition=1, replica_id=_ID, number=7, token=_TOKEN, positions=_POSITIONS,
    messages=40, saved_ms=1_700, size=280, node="host:1", form=FILES, keep=_KEEP, folder=_FOLDER,
    objects=_OBJECTS, root=b"\x00\xff",
)  # fmt: skip
RECORD = ReplicaRecord(
    name="search", partition=1, id=_ID, keep=_KEEP, next_number=9,
    snapshots=(ListedSnapshot(number=7, token=_TOKEN, state_us=1_000, problem="a part is wrong"),),
    retired=(ListedSnapshot(number=3, token="d" * 32, state_us=500),),
    saving=SaveLease(
        number=8, token="e" * 32, session="s", node="host:1", began_ms=1_800, base=3, folder=_FOLDER
    ),
    pinned=(0, 3), folders=(_FOLDER,), stored_bytes=302,
)  # fmt: skip

_ENDED = asked.SaveEnded(
    repeats=1,
    outcome=asked.LATE,
    problem="its lease has ended",
    newest=replace(HEAD, objects=(), root=b""),
    sweeps=[FolderSweep(folder=_FOLDER, below=8, needed=[_OBJECTS[0].name])],
)
_NODE = asked.ReplicaNodeInfo(
    node="host:1", session="s", state=asked.LOADING, bookmark="b1.x", error="full", silent_ms=1,
    unmoved_ms=2, lag_messages=0, lag_ms=0, loading_number=0, is_saving=True, failed_saves=3,
)  # fmt: skip
_SNAPSHOT = asked.SnapshotInfo(
    number=7, saved_ms=1_700, size=280, messages=40, node="host:1", form=FILES, bookmark="b1.x",
    log="saved", store="s3://other", problem="a part is wrong", is_retired=True,
)  # fmt: skip
_INFO = asked.ReplicaInfo(
    channel="rows", name="search", partition=0, is_registered=True, keep=_KEEP, stored_bytes=302,
    snapshots=[_SNAPSHOT], nodes=[_NODE, asked.ReplicaNodeInfo(node="new")], problem="no leader",
    lag_messages=0, lag_ms=4, vanished=["host:2"],
)  # fmt: skip
_REPORT = asked.ReplicaReport(
    replica=_REF, session="s", node="host:1", state=asked.LOADING, bookmark="b1.x", error="full",
    loading="old", loading_number=3, saving_number=8, failed_saves=3,
)  # fmt: skip
_FAULT = asked.SnapshotFault(number=8, problem="its head is missing", is_damage=True)

SAMPLES: tuple[tuple[Request[Any], object], ...] = (
    (asked.RegisterReplica(replica=_REF, keep=KeepOptions(history_s=0)), Done()),
    (
        asked.BeginLoad(replica=_REF, session="s", skip=[9], until_us=1_001, until=_POSITIONS, node="n", connection="c"),
        asked.LoadBegun(head=HEAD, listed=3, faults=[_FAULT]),
    ),
    (asked.EndLoad(replica=_REF, session="s"), Done()),
    (asked.ReportDamage(**_SAVE, problem="a part is wrong"), Done()),
    (
        asked.BeginSave(
            replica=_REF, session="s", node="host:1", keep=_GIVEN, known=7, applied=_POSITIONS,
            log="saved", log_id=_ID, store="s3://other",
        ),
        asked.SaveBegun(
            outcome=asked.GRANTED, newest=HEAD, needs_repair=True, saver="host:2", number=8,
            token=_TOKEN, folder=_FOLDER, base=HEAD,
        ),
    ),
    (
        asked.FinishSave(
            **_SAVE, positions=_POSITIONS, messages=40, size=280, form=FILES, objects=_OBJECTS,
            root=b"\x00\xff",
        ),
        _ENDED,
    ),
    (
        PutPart(replica=_REF, prefix="a/", part="b", left_bytes=2, whole_bytes=3, data=b"\xff"),
        PartStored(no_room="full"),
    ),
    (
        GetPart(replica=_REF, prefix="a/", part="b", start=1, length=2, log="saved"),
        PartData(is_missing=True, data=b"\xff"),
    ),
    (asked.AbortSave(**_SAVE), _ENDED),
    (asked.ReportReplicas(reports=[_REPORT]), asked.ReplicasReported(lost_saves=["s"])),
    (
        asked.DescribeReplicas(channel="rows", start_after="a"),
        asked.ReplicaInfos(replicas=[_INFO], continues_after="rows"),
    ),
    (asked.DeleteReplica(replica=_REF, force=True), asked.ReplicaDeleted(left=[_FOLDER])),
    (
        AdoptSnapshots(
            replica=_REF, old_name="search", log="saved", log_id=_ID, store="s3://other",
            is_open=True, has_heads=True, heads=[HEAD],
        ),
        AdoptionStep(needs_heads=True, needs_fence=True),
    ),
    (
        asked.MeasureBacklog(pchannel="p0", vcid=5, positions=[Position(9, 1, 1_000, 7, 2)]),
        asked.Backlogs(backlogs=[asked.Backlog(messages=3, age_ms=20)]),
    ),
)  # fmt: skip
