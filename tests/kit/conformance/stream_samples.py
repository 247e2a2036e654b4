"""One of each frame and request with its reply, with something in every field: what a transport must carry."""

from typing import Any

from tests.kit.conformance import replica_requests, work_samples
from tests.kit.conformance.mirror_samples import MIRROR_EXCHANGES
from tests.kit.conformance.queue_samples import QUEUE_EXCHANGES
from tests.kit.conformance.split_samples import HOT, SPLIT_EXCHANGES

from woodpecker.streaming import frames, requests
from woodpecker.streaming.core.access.quotas import QuotaUsage
from woodpecker.streaming.core.broadcast_origin import BroadcastCopy
from woodpecker.streaming.core.cluster.bill import Bill, Pacing
from woodpecker.streaming.core.cluster.held_producers import HeldProducer
from woodpecker.streaming.core.cluster.load_reports import PastRebalance
from woodpecker.streaming.core.cluster.overload import Overload
from woodpecker.streaming.core.cluster.put_budget import Interval, Spacing
from woodpecker.streaming.core.cluster.traffic import LogTraffic
from woodpecker.streaming.core.memory import MemoryPart, MemoryReport
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.splits.slots import Cession
from woodpecker.streaming.core.values import (
    EndForm,
    GrowthCut,
    PartitionId,
    Position,
    Properties,
    Start,
    StartForm,
    Stop,
    Where,
)
from woodpecker.streaming.core.write.condition_columns import Conditions
from woodpecker.streaming.requests import Request, holds
from woodpecker.streaming.requests.backup import (
    AdoptRestore,
    BeginRestore,
    ConfirmedEnd,
    FinishRestore,
    PauseLog,
    RestoreBegun,
    RestoreGroup,
    RestoreShareGroup,
)
from woodpecker.streaming.requests.broadcasts import BroadcastChecked, CheckBroadcast, SendBroadcast
from woodpecker.streaming.requests.deleting import (
    DeletePartition,
    Idleness,
    MeasureIdleness,
    PartitionFate,
)
from woodpecker.streaming.requests.erasure import ScrubLog, ScrubState
from woodpecker.streaming.requests.finishing import FinishChannel, FinishPartition
from woodpecker.streaming.requests.groups import (
    ConfigureShareGroup,
    GroupOffsets,
    ListEnds,
    ListSlowestGroups,
    PartitionEnds,
    ShareGroupSettings,
)
from woodpecker.streaming.requests.keys import AgreeOnKeys, GuardPartition, GuardStep
from woodpecker.streaming.requests.modes import CheckMode, ModeChecked
from woodpecker.streaming.requests.moved_keys import (
    ErasureReport,
    GetErasure,
    ListMovedKeys,
    MovedKeys,
)
from woodpecker.streaming.requests.newest import LastRange, LocateLast
from woodpecker.streaming.requests.queues import LetterSenders, ListLetterSenders
from woodpecker.streaming.requests.retention import (
    DefaultRetention,
    GetDefaultRetention,
    SetDefaultRetention,
)

PLACE = Position(7, 2, tick=1_700_000_000_000_000, low=5, term=3)
BARE = Position(9)
ORIGIN = PartitionId(vcid=5, number=2, created_tick=4)
START = Start(
    form=StartForm.AFTER, value=7, index=2, term=3, low=5, ranges=((9, 11), (13, 13)), origin=ORIGIN
)
WHERE = Where(type="event", key=b"\x00k", properties=((b"a", b"1"), (b"b", b"")))
PROPERTIES: tuple[Properties, ...] = (((b"p", b"v"), (b"q", b"\xff")), ())
FULL = frames.Messages(
    payloads=[b"one", b""], keys=[b"k", b""], properties=PROPERTIES, types=["event", ""]
)
PLAIN = frames.Messages(payloads=[b"a", b"b", b"c"])
NOTHING = frames.Messages(payloads=[])
REFUSAL = Refusal(
    kind=ErrorCode.LATER,
    message="busy: wait",
    term=4,
    address="node:1",
    after_ms=250,
    expected=3,
    actual=8,
    earliest=100,
    reason="keep-alive",
)
STATUS = frames.PchannelStatus(
    pchannel="p0",
    term=3,
    state="serving",
    done_bytes=5,
    total_bytes=10,
    reason="why",
    bytes_s=1.5,
    lag_ms=20,
    memory_bytes=4096,
    vchannels=7,
    vchannels_limit=100,
    messages_s=300,
    splits=2,
    split_state="paused",
    revision=41,
    delivered_s=900,
    ticks_ahead_min=-480,
    archive_bytes=1 << 40,
    archive_backlog_bytes=7,
    archive_lag_ms=8,
    slowed_channels=["orders"],
    slowed_count=3,
    slowed_bytes_s=1 << 20,
    slowed_by_disk=True,
    with_dead_letters=["jobs:1"],
    blocked_letters=[frames.BlockedLetters(channel="jobs", queue="pdf", letters=3)],
    passed_replicas=[7],
    holders=[
        frames.RetentionHolder(
            channel="orders", subscription="mailer", size_bytes=6, replica="r", removal="a trim"
        )
    ],
    disk=frames.DiskStatus(
        directory="/data",
        total_bytes=9,
        free_bytes=1,
        retained_bytes=2,
        copying_bytes=3,
        deleting_bytes=4,
        limit_bytes=5,
    ),
)
ENTRY = frames.MapEntry(
    pchannel="p0", term=3, node="n1", incarnation="f" * 32, address="h:1", serving=True
)
NOBODY = frames.MapEntry(pchannel="p1", term=0)
VERSION = frames.MapVersion(epoch=2, counter=9)

PRODUCE_UP: tuple[frames.ProduceUp, ...] = (
    frames.ProduceHello(pchannel="p0", term=3, incarnation="f" * 32, client="c", splits=2),
    frames.Attach(session=1, producer="billing", epoch=4),
    frames.Attach(session=2),
    frames.Attach(session=3, producer="billing", vcid=7),
    frames.Batch(session=1, sequence=0, vcid=5, messages=FULL, grant_tick=17),
    frames.Batch(
        session=1, sequence=1, vcid=5, messages=PLAIN, txn_number=2, begin=True, keep_alive_ms=9000
    ),
    frames.Batch(
        session=1, sequence=2, vcid=5, messages=NOTHING, txn_number=2, commit=True, join=True
    ),
    frames.Batch(session=1, sequence=3, vcid=5, messages=NOTHING, txn_number=3, abort=True),
    frames.Batch(session=1, sequence=-1, vcid=5, messages=PLAIN, ephemeral=True),
    frames.ConditionalBatch(
        session=1,
        sequence=4,
        vcid=5,
        messages=PLAIN,
        grant_tick=17,
        divided_by=3,
        is_whole_channel=True,
        urgent=1,
        waited_ms=40,
        reserve_ms=90,
        conditions=Conditions(
            firsts=(0, 1),
            counts=(1, 1),
            seqs=(70, 0),
            indexes=(1, 0),
            terms=(3, 0),
            vcids=(5, 5),
            created_ticks=(0, 12),
            read_counts=(-1, 2),
            reads=(b"ann", b"bob"),
        ),
    ),
    frames.KeepAlive(session=1, txn_number=2),
    frames.Close(),
)
PRODUCE_DOWN: tuple[frames.ProduceDown, ...] = (
    frames.ProduceReady(
        credit_bytes=1 << 24,
        rate_bytes_s=5,
        batch_max_bytes=1 << 24,
        message_max_bytes=1 << 26,
        judges_conditions=True,
        guards_keys=True,
        knows_delays=True,
    ),
    frames.Attached(session=1, producer="billing", epoch=4, next_sequence=6, grant_tick=12),
    frames.Attached(session=2, producer="x", epoch=0, next_sequence=0),
    frames.Ack(session=1, sequence=3, seq=70, tick=1_700_000_000_000_001, count=2, low=69),
    frames.Ack(session=1, sequence=-1, seq=-1, tick=-1, count=1),
    frames.ConflictAck(
        session=1,
        sequence=4,
        seq=72,
        tick=1_700_000_000_000_003,
        count=1,
        low=72,
        conflicts=(0, 2),
        conflict_seqs=(71, -1),
        conflict_indexes=(4, 0),
    ),
    frames.BatchRefused(session=1, sequence=4, refusal=REFUSAL),
    frames.Credit(size_bytes=1 << 20),
    frames.Rate(rate_bytes_s=-1),
    frames.Moved(pchannel="p0", term=4, address="h:2"),
    frames.Close(),
    frames.Closed(),
)
CONSUME_UP: tuple[frames.ConsumeUp, ...] = (
    frames.ConsumeHello(
        pchannel="p0", term=3, incarnation="f" * 32, client="c", splits=2, instance="i"
    ),
    frames.Subscribe(consumer=1, vcid=5, start=Start(form=StartForm.EARLIEST)),
    frames.Subscribe(
        consumer=2,
        vcid=5,
        start=START,
        stop=Stop(form=EndForm.POSITION, value=9, index=1, term=3, origin=ORIGIN),
        where=WHERE,
        credit_bytes=1 << 16,
        ticks=True,
        joins=True,
        unpacks=True,
        unpacks_lazily=True,
        marks_nulls=True,
        needs_tombstones_from=PLACE,
        inspects=True,
        takes_stored=True,
    ),
    frames.Subscribe(
        consumer=3,
        vcid=5,
        start=Start(form=StartForm.TIME, value=1_700_000_000_000_000),
        stop=Stop(form=EndForm.TAIL),
        where=Where(key=b"", type=""),
    ),
    frames.Credit(size_bytes=7, consumer=2),
    frames.Unsubscribe(consumer=2),
    frames.AskProgress(),
    frames.AskProgress(consumers=(2, 5)),
    frames.Credit(size_bytes=0, consumer=2, window_bytes=1 << 20, is_paused=True),
    frames.Close(),
)
CONSUME_DOWN: tuple[frames.ConsumeDown, ...] = (
    frames.ConsumeReady(term=3),
    frames.Started(consumer=1, position=PLACE, tail=BARE),
    frames.Started(
        consumer=1, position=PLACE, tail=BARE, may_have_gap=True, marks_ends=True, created_tick=4
    ),
    frames.Started(consumer=1, position=PLACE, tail=BARE, cuts=[GrowthCut(3, 7, 5)]),
    frames.Grown(consumer=1, cuts=[GrowthCut(3, 7, 5), GrowthCut(8, 20, 17)]),
    frames.Data(
        consumer=1,
        more=True,
        unpacked=True,
        seqs=[7, 7],
        ticks=[11, 12],
        messages=FULL,
        indexes=[0, 1],
        low=5,
        term=3,
        cost_bytes=99,
        offset=0,
    ),
    frames.Data(consumer=1, seqs=[-1, -1, -1], ticks=[13, 14, 15], messages=PLAIN, ephemeral=True),
    frames.Data(
        consumer=1, seqs=[8], ticks=[16], messages=frames.Messages(payloads=[b"batch"]), packed=True
    ),
    frames.Progress(position=PLACE, tick=15, proof_age_ms=20, consumers=[1, 2]),
    frames.Progress(position=BARE, tick=-1, proof_age_ms=0),
    frames.ConsumerEnded(consumer=1, position=PLACE),
    frames.ConsumerRefused(consumer=1, refusal=REFUSAL),
    frames.Moved(pchannel="p0"),
    frames.Close(),
    frames.Closed(),
)
USE = QuotaUsage(
    names="a.*",
    writers=2,
    waiting=1,
    bytes_s=300,
    consumers=4,
    kept_bytes=5,
    readers=6,
    readers_waiting=7,
    read_bytes_s=8,
)
BILL = Bill(
    blocks=[12.5, 3.0],
    other=4.25,
    limit=200,
    pchannels=["p0", "p1"],
    cycle_ms=72.5,
    interval_ms=145,
    saved=9.5,
    put_ms=60.5,
)
PACING = Pacing(linger_ms=250, max_cost_per_month=200)
HELD = HeldProducer(
    client="c", host="h", topic="t", cause="small_batches", requests=5, batch_bytes=9
)
OVERLOAD = Overload(wait_ms=200, kind="produce", percent=80)
MEMORY = MemoryReport(
    budget_bytes=9, parts=[MemoryPart(purpose="caches", held_bytes=5, waiting=1)], waiters=["w"]
)
STATUS_UP: tuple[frames.WatchStatus, ...] = (
    frames.WatchStatus(epoch=2),
    frames.WatchStatus(epoch=2, others=[USE], agreed_us=19, bill=BILL),
    frames.WatchStatus(epoch=2, spacing=Spacing(intervals=[])),
    frames.WatchStatus(
        epoch=2, spacing=Spacing(intervals=[Interval(pchannel="p0", interval_ms=9)])
    ),
)
STATUS_DOWN: tuple[frames.NodeStatus, ...] = (
    frames.NodeStatus(
        node="n1",
        incarnation="f" * 32,
        is_full=True,
        pchannels=[STATUS],
        clock_us=17,
        memory_bytes=3,
        quotas=[USE],
        bill=BILL,
        pacing=PACING,
        memory=MEMORY,
        held_producers=[HELD],
        is_stopping=True,
        traffic=[
            LogTraffic(
                pchannel="p0",
                vcids=[7, 300],
                bytes_s=[1 << 33, 1],
                request_us=[50, 100],
                coordination_us=200,
            )
        ],
        has_many_new_clients=True,
        overload=OVERLOAD,
    ),
    frames.NodeStatus(node="n1", incarnation="f" * 32, is_full=False, pchannels=[], clock_us=18),
    frames.NodeStatus(
        node="n1", incarnation="f" * 32, is_full=False, pchannels=[], clock_us=19, pacing=Pacing()
    ),
)
DISCOVER_UP: tuple[frames.DiscoverUp, ...] = (
    frames.DiscoverHello(client="c", features=2),
    frames.Report(pchannel="p0", term=3, kind="moved"),
    frames.Report(connection="c"),
    frames.Report(resend_map=True),
    frames.Close(),
)
DISCOVER_DOWN: tuple[frames.DiscoverDown, ...] = (
    frames.MapChange(version=VERSION, entries=[ENTRY, NOBODY], digest="d"),
    frames.MapChange(
        version=VERSION,
        entries=[],
        digest="e",
        since=frames.MapVersion(epoch=0, counter=0),
        removed=["p9"],
        cessions=[Cession(parent="p0", child="p5000", below=13, slots=(0, 250))],
    ),
    frames.Close(),
)

_CURSOR = requests.CursorState(
    cursor="mailer",
    vcid=5,
    generation=3,
    holder="c",
    done=PLACE,
    ranges=((BARE, Position(11, tick=4)),),
    where=WHERE,
    is_new=True,
)
_CHANNEL = requests.Channel(
    name="orders",
    vcid=5,
    pchannel="p0",
    state="deleting",
    retention_age_s=0,
    retention_bytes=1 << 40,
    attributes=(("team", "a"), ("", "")),
)
_NODE = requests.NodeInfo(
    node="n1",
    incarnation="f" * 32,
    address="h:1",
    zone="z",
    is_alive=True,
    draining=True,
    frozen=True,
    pchannels=["p0", "p1"],
    version="1",
    safe_to_terminate=True,
    streaming_is_drained=True,
    waits_for="p0",
    pacing=PACING,
    held_producers=[HELD],
    memory=MEMORY,
    overload=OVERLOAD,
)
_PCHANNEL = requests.PchannelInfo(
    pchannel="p0",
    log="stream.p0",
    term=3,
    state="assigned",
    node="n1",
    reason="r",
    waits_for="n2",
    status=STATUS,
    mode="quorum",
)
_CLUSTER = requests.ClusterState(
    coordinator="h:9",
    epoch=2,
    features=1,
    nodes=[_NODE],
    rebalance_advice="n2 is idle",
    is_rebalancing=True,
    rebalance_fault="why",
    erasure_fault="a backup",
    hot_partitions=[HOT],
    needs_more_logs=True,
    last_rebalance=PastRebalance(at_ms=5, reason="why", changes=["moved log p0"]),
    bill=BILL,
    pchannels=[
        _PCHANNEL,
        requests.PchannelInfo(pchannel="p1", log="stream.p1", term=0, state="unassigned", node=""),
    ],
)
_BROADCAST = requests.BroadcastInfo(
    id=4,
    key="change-2",
    state="parked",
    positions={"a": PLACE, "b": BARE},
    skipped={"c": "deleted"},
    reason="r",
)
_HOLD = holds.ReplicaHold(replica="search", is_whole=True, position=BARE)
_DONE = requests.Done()

EXCHANGES: tuple[tuple[Request[Any], Any], ...] = (
    *work_samples.EXCHANGES,
    (
        requests.GetReadPoint(pchannel="p0", vcid=5, with_counts=True),
        requests.ReadPoint(
            counts=requests.MessageCounts(messages=3, offsets=4, recent=1),
            position=PLACE,
            read_bytes=9,
            own_bytes=3,
            stable=PLACE,
            stored_bytes=8,
            archived_bytes=5,
            created_tick=4,
            tombstones_end=PLACE,
            clean_end=PLACE,
            erased_end=PLACE,
            originals={3: 70},
        ),
    ),
    (
        LocateLast(pchannel="p0", vcid=5, count=20, before=PLACE, before_offset=0),
        LastRange(end=PLACE, start=PLACE, start_offset=7, older_tick=9),
    ),
    (
        requests.GetReadPoints(partitions=[requests.GetReadPoint(pchannel="p0", vcid=5)]),
        requests.ReadPoints(points={5: requests.ReadPoint(position=PLACE)}),
    ),
    (
        requests.DescribeTransaction(pchannel="p0", producer="b", epoch=1, txn_number=2),
        requests.TransactionState(state="committed", position=PLACE, reason="r"),
    ),
    (
        requests.DescribeTransaction(pchannel="p0", producer="b", epoch=1, txn_number=3, vcid=5),
        requests.TransactionState(state="open"),
    ),
    (
        requests.OpenCursor(
            pchannel="p0",
            vcid=5,
            cursor="mailer",
            start=START,
            attach=False,
            holder="c",
            nonce="n",
            where=WHERE,
        ),
        _CURSOR,
    ),
    (
        requests.OpenCursor(
            pchannel="p0", vcid=5, cursor="mailer", start=Start(form=StartForm.LATEST)
        ),
        requests.CursorState(cursor="mailer", vcid=5, generation=1, holder="", done=BARE),
    ),
    (
        requests.CommitCursor(
            pchannel="p0",
            vcid=5,
            cursor="mailer",
            generation=3,
            done=PLACE,
            ranges=((BARE, BARE),),
            reset=True,
            can_wait=True,
        ),
        _CURSOR,
    ),
    (
        requests.ListCursors(pchannel="p0", vcid=5, removal="a trim"),
        requests.CursorList(
            cursors=[_CURSOR, _CURSOR],
            holds=[_HOLD],
            has_had_holds=True,
            others=[holds.OtherHold(label="group g", position=_HOLD.position)],
        ),
    ),
    (requests.DeleteCursor(pchannel="p0", vcid=5, cursor="mailer"), _DONE),
    (
        requests.GetCommitted(pchannel="p0", group="readers"),
        requests.CommittedOffsets(
            offsets=[
                requests.CommittedOffset(vcid=5, offset=7, leader_epoch=-1, metadata="half"),
                requests.CommittedOffset(vcid=6, offset=0, leader_epoch=3, metadata=""),
            ],
            pending=[6],
        ),
    ),
    (
        requests.AppendControl(
            pchannel="p0",
            term=3,
            kind="broadcast",
            vcid=5,
            name="orders",
            trim_before=8,
            force=True,
            retention_age_s=0,
            retention_bytes=9,
            broadcast_id=4,
            broadcast_floor=2,
            tick=7,
            payload=b"\x00p",
            type="t",
            broadcasts=[
                BroadcastCopy(
                    id=4,
                    payload=b"p",
                    type="t",
                    properties=((b"a", b"\xff"),),
                    key="k",
                    partitions=(0, 2),
                    remember_s=60,
                )
            ],
        ),
        requests.ControlWritten(position=PLACE, positions=[PLACE], is_guarded=True),
    ),
    (
        requests.AppendControl(pchannel="p0", term=3, kind="vc-delete", vcid=5),
        requests.ControlWritten(position=Position(-1)),
    ),
    (
        requests.Assign(
            pchannel="p0",
            log="stream.p0",
            log_id="1" * 32,
            term=3,
            incarnation="f" * 32,
            epoch=2,
        ),
        STATUS,
    ),
    (requests.Release(pchannel="p0", term=3, incarnation="f" * 32, epoch=2), STATUS),
    (requests.Roll(pchannel="p0"), _DONE),
    *QUEUE_EXCHANGES,
    *MIRROR_EXCHANGES,
    *SPLIT_EXCHANGES,
    (
        requests.VerifyTxn(
            pchannel="p0",
            transactional_id="t",
            producer=1 << 62,
            epoch=2,
            participants=[("p1", "orders", 5), ("p2", "readers", 0)],
            prove=True,
        ),
        requests.TxnVerified(number=9),
    ),
    (
        requests.WriteTxnMarkers(
            pchannel="p0", producer=7, number=9, is_commit=True, vcids=[5], groups=["readers"]
        ),
        _DONE,
    ),
    (
        requests.FindTxn(pchannel="p0", transactional_id="t", producer=7, number=9, aborts=True),
        requests.TxnFound(is_unfinished=True),
    ),
    (
        ConfigureShareGroup(pchannel="p0", group="g", settings=(("a", "b"),), without=["c"]),
        ShareGroupSettings(settings=(("a", "b"),), vcids=[5]),
    ),
    (
        ListEnds(pchannel="p0", after=4),
        PartitionEnds(vcids=[5], topics=["t"], starts=[1], ends=[9], more=True),
    ),
    (
        ListLetterSenders(pchannel="p0", dead_letters="d"),
        LetterSenders(partitions=["t:1"], queues=["q"]),
    ),
    (PauseLog(pchannel="p0", pause_ms=400), ConfirmedEnd(seq=9)),
    (
        ListSlowestGroups(pchannel="p0", vcids=[7, 8]),
        GroupOffsets(groups=["g"], vcids=[7], offsets=[3]),
    ),
    (
        GuardPartition(
            pchannel="p0", vcid=7, step=GuardStep.GUARD_AND_CHECK, topic="t", number=1, partitions=4
        ),
        requests.Done(),
    ),
    (
        FinishPartition(
            pchannel="p0", vcid=7, unchanged_since=Position(9, 1), origin=PartitionId(7, 0, 5)
        ),
        requests.Done(),
    ),
    (
        ScrubLog(pchannel="p0", token="a" * 32, stage=2),
        ScrubState(obstacle="a backup", is_needed=True, moved_bytes=7),
    ),
    (
        DeletePartition(
            pchannel="p0",
            term=3,
            vcid=7,
            epoch=2,
            number=9,
            unchanged_since=Position(9, 1),
            origin=PartitionId(7, 0, 5),
            idle_s=60,
        ),
        PartitionFate(is_deleted=True),
    ),
    (
        MeasureIdleness(pchannel="p0", record_after_ms=500, vcids=[7, 8], idle_s=[60, 90]),
        Idleness(left_ms=[1_500, -1]),
    ),
    (
        GetErasure(pchannel="p0", vcids=[7, 8]),
        ErasureReport(numbers=[1], clean_offsets=[5], counts=[2], cleared=[3, 4]),
    ),
    (
        ListMovedKeys(pchannel="p0", vcid=8, number=1, first=3, end=9, most_keys=10),
        MovedKeys(end=6, keys=[b"a", b"b"], counts=[4, 5]),
    ),
    (holds.ListHolds(pchannel="p0", vcid=7), holds.HoldList(holds=[_HOLD], seen=9)),
    (
        holds.SetHold(
            pchannel="p0",
            vcid=7,
            replica="r",
            is_whole=True,
            seen=9,
            position=Position(0),
            trim=True,
        ),
        requests.Done(),
    ),
    (
        holds.CheckPositions(
            pchannel="p0",
            vcid=7,
            positions=[
                holds.StatePosition(
                    position=Position(4, 1), origin=PartitionId(7, 1, 9), tombstones_end=Position(0)
                )
            ],
        ),
        holds.PositionVerdicts(
            verdicts=[holds.PositionVerdict(fit=holds.Fit.TRIMMED, message="gone", earliest=0)]
        ),
    ),
    (BeginRestore(name="orders", partitions=3, mode="object"), RestoreBegun(vcid=7)),
    (
        RestoreGroup(pchannel="p0", group="g", vcids=[7], offsets=[3], metadata=["m"]),
        requests.Done(),
    ),
    (
        RestoreShareGroup(
            pchannel="p0",
            group="g",
            topic="orders",
            first_vcid=7,
            partitions=3,
            applied=(("a", "b"),),
            settings=(("c", "d"),),
        ),
        requests.Done(),
    ),
    (
        AdoptRestore(
            topics=(
                FinishRestore(
                    name="a", request="restore-1", vcid=7, pchannel="p40000", partitions=2
                ),
            )
        ),
        _DONE,
    ),
    (
        FinishRestore(
            name="orders",
            request="restore-1",
            vcid=7,
            pchannel="p40000",
            partitions=3,
            attributes=(("a", "b"),),
            retention_age_s=60,
            own_log=True,
            covered=3,
            single_subscriptions=["s"],
        ),
        _CHANNEL,
    ),
    (requests.AlignTicks(name="orders", vcid=5), requests.Done()),
    (FinishChannel(name="chat", vcid=5, unchanged_since=Position(9, 1), origin=ORIGIN), _DONE),
    (AgreeOnKeys(name="orders:1", vcid=6, partitions=4), requests.Done()),
    (requests.ScopeSubscription(name="orders", vcid=5, subscription="s", is_single=True), _CHANNEL),
    (
        requests.Locate(names=["orders", "x"], cached=True),
        requests.Channels(channels=[_CHANNEL], more=True),
    ),
    (
        requests.CreateChannel(
            name="orders",
            request="r1",
            exist_ok=True,
            pchannel="p0",
            retention_age_s=0,
            retention_bytes=5,
            attributes=(("team", "a"),),
            partitions=3,
            own_log=True,
            compact=True,
            default_retention=True,
            activate=("delete.retention.ms",),
        ),
        _CHANNEL,
    ),
    (
        requests.ChangeChannel(
            name="orders",
            partitions=4,
            retention_age_s=0,
            attributes=(("team", "b"),),
            without=("owner",),
            vcid=5,
            compact=False,
            retention_bytes=0,
            default_retention=True,
            activate=("delete.retention.ms",),
        ),
        requests.Channel(
            name="orders:1",
            vcid=6,
            pchannel="p1",
            topic="orders",
            epoch=2,
            own_log=True,
            first_epoch=3,
        ),
    ),
    (requests.ChangeChannel(name="orders"), _CHANNEL),
    (
        requests.CreateChannel(name="orders", request="r1"),
        requests.Channel(name="orders", vcid=5, pchannel="p0"),
    ),
    (requests.DeleteChannel(name="orders", request="r2"), _DONE),
    (
        requests.DeleteChannel(
            name="orders",
            request="r3",
            unchanged_since=Position(7, 1, term=2),
            origin=PartitionId(vcid=3, number=0, created_tick=5),
            erase=True,
        ),
        _DONE,
    ),
    (
        requests.ListChannels(prefix="o", start_after="oa", limit=5, parts=True),
        requests.Channels(channels=[_CHANNEL], announces_growth=True, feature_level=12),
    ),
    (
        requests.SyncCatalog(epoch=2, since=7, limit=64, confirm=True, missing=["new"]),
        requests.CatalogChanges(
            epoch=3, until=2, latest=9, starts_empty=True, channels=[_CHANNEL], removed=["old"]
        ),
    ),
    (requests.DescribeCluster(), _CLUSTER),
    (requests.Move(pchannel="p0", node="n2"), _DONE),
    (requests.Freeze(node="n1", frozen=False), _DONE),
    (requests.Drain(node="n1", draining=False), _NODE),
    (requests.SetPolicy(balance=False, expected_nodes=3), _DONE),
    (requests.AddPchannels(count=4), _DONE),
    (GetDefaultRetention(), DefaultRetention()),
    (CheckMode(mode="quorum"), ModeChecked(problem="too few journals")),
    (SetDefaultRetention(retention_ms=0), DefaultRetention(retention_ms=0, topics=2, pending=1)),
    (
        requests.Broadcast(
            key="change-2", targets=["a", "b"], payload=b"p", type="t", resources=["schema"]
        ),
        _BROADCAST,
    ),
    (
        SendBroadcast(
            key="ann:change-2",
            targets=["a"],
            payload=b"p",
            generated_key_s=3_600,
            user_prefix="ann:",
            barrier=True,
            properties=((b"a", b"\xff"),),
            remember_s=60,
        ),
        _BROADCAST,
    ),
    *replica_requests.SAMPLES,
    (CheckBroadcast(id=4), BroadcastChecked(is_finished=True)),
    (requests.GetBroadcast(key="change-2"), _BROADCAST),
    (requests.ListBroadcasts(), requests.BroadcastList(broadcasts=[_BROADCAST])),
    (requests.ResumeBroadcast(key="change-2", skip=True), _BROADCAST),
)


def as_sent(frame: object) -> object:
    """The same with lists as tuples: a transport may hand over either."""
    if isinstance(frame, list | tuple | range):
        return tuple(as_sent(each) for each in frame)
    if isinstance(frame, dict):
        return {name: as_sent(each) for name, each in frame.items()}
    names = getattr(frame, "__dataclass_fields__", getattr(frame, "__struct_fields__", None))
    if names is not None:
        return type(frame), tuple(as_sent(getattr(frame, name)) for name in names)
    return frame
