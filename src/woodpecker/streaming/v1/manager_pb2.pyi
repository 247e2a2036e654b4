from woodpecker.streaming.v1 import values_pb2 as _values_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class GuardStep(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    GUARD_STEP_UNSPECIFIED: _ClassVar[GuardStep]
    GUARD_STEP_CHECK: _ClassVar[GuardStep]
    GUARD_STEP_GUARD: _ClassVar[GuardStep]
    GUARD_STEP_GUARD_AND_CHECK: _ClassVar[GuardStep]
    GUARD_STEP_AGREE: _ClassVar[GuardStep]
GUARD_STEP_UNSPECIFIED: GuardStep
GUARD_STEP_CHECK: GuardStep
GUARD_STEP_GUARD: GuardStep
GUARD_STEP_GUARD_AND_CHECK: GuardStep
GUARD_STEP_AGREE: GuardStep

class StatusUp(_message.Message):
    __slots__ = ("watch_status", "required")
    WATCH_STATUS_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_FIELD_NUMBER: _ClassVar[int]
    watch_status: WatchStatus
    required: bool
    def __init__(self, watch_status: _Optional[_Union[WatchStatus, _Mapping]] = ..., required: bool = ...) -> None: ...

class StatusDown(_message.Message):
    __slots__ = ("node_status", "required")
    NODE_STATUS_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_FIELD_NUMBER: _ClassVar[int]
    node_status: NodeStatus
    required: bool
    def __init__(self, node_status: _Optional[_Union[NodeStatus, _Mapping]] = ..., required: bool = ...) -> None: ...

class WatchStatus(_message.Message):
    __slots__ = ("epoch", "others", "agreed_us", "bill", "spacing", "health")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    OTHERS_FIELD_NUMBER: _ClassVar[int]
    AGREED_US_FIELD_NUMBER: _ClassVar[int]
    BILL_FIELD_NUMBER: _ClassVar[int]
    SPACING_FIELD_NUMBER: _ClassVar[int]
    HEALTH_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    others: _containers.RepeatedCompositeFieldContainer[Use]
    agreed_us: int
    bill: Bill
    spacing: Spacing
    health: HealthOrders
    def __init__(self, epoch: _Optional[int] = ..., others: _Optional[_Iterable[_Union[Use, _Mapping]]] = ..., agreed_us: _Optional[int] = ..., bill: _Optional[_Union[Bill, _Mapping]] = ..., spacing: _Optional[_Union[Spacing, _Mapping]] = ..., health: _Optional[_Union[HealthOrders, _Mapping]] = ...) -> None: ...

class Spacing(_message.Message):
    __slots__ = ("intervals",)
    INTERVALS_FIELD_NUMBER: _ClassVar[int]
    intervals: _containers.RepeatedCompositeFieldContainer[Interval]
    def __init__(self, intervals: _Optional[_Iterable[_Union[Interval, _Mapping]]] = ...) -> None: ...

class Interval(_message.Message):
    __slots__ = ("pchannel", "interval_ms")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    INTERVAL_MS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    interval_ms: int
    def __init__(self, pchannel: _Optional[str] = ..., interval_ms: _Optional[int] = ...) -> None: ...

class Bill(_message.Message):
    __slots__ = ("blocks", "other", "limit", "pchannels", "cycle_ms", "interval_ms", "saved", "put_ms")
    BLOCKS_FIELD_NUMBER: _ClassVar[int]
    OTHER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PCHANNELS_FIELD_NUMBER: _ClassVar[int]
    CYCLE_MS_FIELD_NUMBER: _ClassVar[int]
    INTERVAL_MS_FIELD_NUMBER: _ClassVar[int]
    SAVED_FIELD_NUMBER: _ClassVar[int]
    PUT_MS_FIELD_NUMBER: _ClassVar[int]
    blocks: _containers.RepeatedScalarFieldContainer[float]
    other: float
    limit: int
    pchannels: _containers.RepeatedScalarFieldContainer[str]
    cycle_ms: float
    interval_ms: int
    saved: float
    put_ms: float
    def __init__(self, blocks: _Optional[_Iterable[float]] = ..., other: _Optional[float] = ..., limit: _Optional[int] = ..., pchannels: _Optional[_Iterable[str]] = ..., cycle_ms: _Optional[float] = ..., interval_ms: _Optional[int] = ..., saved: _Optional[float] = ..., put_ms: _Optional[float] = ...) -> None: ...

class Pacing(_message.Message):
    __slots__ = ("linger_ms", "max_cost_per_month")
    LINGER_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_COST_PER_MONTH_FIELD_NUMBER: _ClassVar[int]
    linger_ms: int
    max_cost_per_month: int
    def __init__(self, linger_ms: _Optional[int] = ..., max_cost_per_month: _Optional[int] = ...) -> None: ...

class Use(_message.Message):
    __slots__ = ("names", "writers", "waiting", "bytes_s", "consumers", "kept_bytes", "readers", "readers_waiting", "read_bytes_s")
    NAMES_FIELD_NUMBER: _ClassVar[int]
    WRITERS_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    BYTES_S_FIELD_NUMBER: _ClassVar[int]
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    KEPT_BYTES_FIELD_NUMBER: _ClassVar[int]
    READERS_FIELD_NUMBER: _ClassVar[int]
    READERS_WAITING_FIELD_NUMBER: _ClassVar[int]
    READ_BYTES_S_FIELD_NUMBER: _ClassVar[int]
    names: str
    writers: int
    waiting: int
    bytes_s: int
    consumers: int
    kept_bytes: int
    readers: int
    readers_waiting: int
    read_bytes_s: int
    def __init__(self, names: _Optional[str] = ..., writers: _Optional[int] = ..., waiting: _Optional[int] = ..., bytes_s: _Optional[int] = ..., consumers: _Optional[int] = ..., kept_bytes: _Optional[int] = ..., readers: _Optional[int] = ..., readers_waiting: _Optional[int] = ..., read_bytes_s: _Optional[int] = ...) -> None: ...

class NodeStatus(_message.Message):
    __slots__ = ("node", "incarnation", "is_full", "pchannels", "clock_us", "memory_bytes", "quotas", "bill", "pacing", "traffic", "held_producers", "health", "is_stopping", "memory", "overload", "has_many_new_clients")
    NODE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    IS_FULL_FIELD_NUMBER: _ClassVar[int]
    PCHANNELS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_US_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    BILL_FIELD_NUMBER: _ClassVar[int]
    PACING_FIELD_NUMBER: _ClassVar[int]
    TRAFFIC_FIELD_NUMBER: _ClassVar[int]
    HELD_PRODUCERS_FIELD_NUMBER: _ClassVar[int]
    HEALTH_FIELD_NUMBER: _ClassVar[int]
    IS_STOPPING_FIELD_NUMBER: _ClassVar[int]
    MEMORY_FIELD_NUMBER: _ClassVar[int]
    OVERLOAD_FIELD_NUMBER: _ClassVar[int]
    HAS_MANY_NEW_CLIENTS_FIELD_NUMBER: _ClassVar[int]
    node: str
    incarnation: str
    is_full: bool
    pchannels: _containers.RepeatedCompositeFieldContainer[PchannelStatus]
    clock_us: int
    memory_bytes: int
    quotas: _containers.RepeatedCompositeFieldContainer[Use]
    bill: Bill
    pacing: Pacing
    traffic: _containers.RepeatedCompositeFieldContainer[LogTraffic]
    held_producers: _containers.RepeatedCompositeFieldContainer[HeldProducer]
    health: HealthReport
    is_stopping: bool
    memory: MemoryReport
    overload: Overload
    has_many_new_clients: bool
    def __init__(self, node: _Optional[str] = ..., incarnation: _Optional[str] = ..., is_full: bool = ..., pchannels: _Optional[_Iterable[_Union[PchannelStatus, _Mapping]]] = ..., clock_us: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., quotas: _Optional[_Iterable[_Union[Use, _Mapping]]] = ..., bill: _Optional[_Union[Bill, _Mapping]] = ..., pacing: _Optional[_Union[Pacing, _Mapping]] = ..., traffic: _Optional[_Iterable[_Union[LogTraffic, _Mapping]]] = ..., held_producers: _Optional[_Iterable[_Union[HeldProducer, _Mapping]]] = ..., health: _Optional[_Union[HealthReport, _Mapping]] = ..., is_stopping: bool = ..., memory: _Optional[_Union[MemoryReport, _Mapping]] = ..., overload: _Optional[_Union[Overload, _Mapping]] = ..., has_many_new_clients: bool = ...) -> None: ...

class Overload(_message.Message):
    __slots__ = ("wait_ms", "kind", "percent")
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    PERCENT_FIELD_NUMBER: _ClassVar[int]
    wait_ms: int
    kind: str
    percent: int
    def __init__(self, wait_ms: _Optional[int] = ..., kind: _Optional[str] = ..., percent: _Optional[int] = ...) -> None: ...

class MemoryReport(_message.Message):
    __slots__ = ("budget_bytes", "parts", "waiters")
    BUDGET_BYTES_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    WAITERS_FIELD_NUMBER: _ClassVar[int]
    budget_bytes: int
    parts: _containers.RepeatedCompositeFieldContainer[MemoryPart]
    waiters: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, budget_bytes: _Optional[int] = ..., parts: _Optional[_Iterable[_Union[MemoryPart, _Mapping]]] = ..., waiters: _Optional[_Iterable[str]] = ...) -> None: ...

class MemoryPart(_message.Message):
    __slots__ = ("purpose", "held_bytes", "waiting")
    PURPOSE_FIELD_NUMBER: _ClassVar[int]
    HELD_BYTES_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    purpose: str
    held_bytes: int
    waiting: int
    def __init__(self, purpose: _Optional[str] = ..., held_bytes: _Optional[int] = ..., waiting: _Optional[int] = ...) -> None: ...

class HealthReport(_message.Message):
    __slots__ = ("store_fault", "failing_ms", "passing_ms", "is_flooded", "unreached", "epoch", "diagnoses")
    STORE_FAULT_FIELD_NUMBER: _ClassVar[int]
    FAILING_MS_FIELD_NUMBER: _ClassVar[int]
    PASSING_MS_FIELD_NUMBER: _ClassVar[int]
    IS_FLOODED_FIELD_NUMBER: _ClassVar[int]
    UNREACHED_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    DIAGNOSES_FIELD_NUMBER: _ClassVar[int]
    store_fault: str
    failing_ms: int
    passing_ms: int
    is_flooded: bool
    unreached: _containers.RepeatedScalarFieldContainer[str]
    epoch: int
    diagnoses: _containers.RepeatedCompositeFieldContainer[Diagnosis]
    def __init__(self, store_fault: _Optional[str] = ..., failing_ms: _Optional[int] = ..., passing_ms: _Optional[int] = ..., is_flooded: bool = ..., unreached: _Optional[_Iterable[str]] = ..., epoch: _Optional[int] = ..., diagnoses: _Optional[_Iterable[_Union[Diagnosis, _Mapping]]] = ...) -> None: ...

class HealthOrders(_message.Message):
    __slots__ = ("diagnoses", "probe_store", "addresses", "take_over")
    DIAGNOSES_FIELD_NUMBER: _ClassVar[int]
    PROBE_STORE_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    TAKE_OVER_FIELD_NUMBER: _ClassVar[int]
    diagnoses: _containers.RepeatedCompositeFieldContainer[Diagnosis]
    probe_store: bool
    addresses: _containers.RepeatedScalarFieldContainer[str]
    take_over: bool
    def __init__(self, diagnoses: _Optional[_Iterable[_Union[Diagnosis, _Mapping]]] = ..., probe_store: bool = ..., addresses: _Optional[_Iterable[str]] = ..., take_over: bool = ...) -> None: ...

class Diagnosis(_message.Message):
    __slots__ = ("member", "incarnation", "reason", "relapses")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    RELAPSES_FIELD_NUMBER: _ClassVar[int]
    member: str
    incarnation: str
    reason: str
    relapses: int
    def __init__(self, member: _Optional[str] = ..., incarnation: _Optional[str] = ..., reason: _Optional[str] = ..., relapses: _Optional[int] = ...) -> None: ...

class HeldProducer(_message.Message):
    __slots__ = ("client", "host", "topic", "cause", "requests", "batch_bytes")
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    BATCH_BYTES_FIELD_NUMBER: _ClassVar[int]
    client: str
    host: str
    topic: str
    cause: str
    requests: int
    batch_bytes: int
    def __init__(self, client: _Optional[str] = ..., host: _Optional[str] = ..., topic: _Optional[str] = ..., cause: _Optional[str] = ..., requests: _Optional[int] = ..., batch_bytes: _Optional[int] = ...) -> None: ...

class LogTraffic(_message.Message):
    __slots__ = ("pchannel", "vcids", "bytes_s", "request_us", "coordination_us")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCIDS_FIELD_NUMBER: _ClassVar[int]
    BYTES_S_FIELD_NUMBER: _ClassVar[int]
    REQUEST_US_FIELD_NUMBER: _ClassVar[int]
    COORDINATION_US_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcids: _containers.RepeatedScalarFieldContainer[int]
    bytes_s: _containers.RepeatedScalarFieldContainer[int]
    request_us: _containers.RepeatedScalarFieldContainer[int]
    coordination_us: int
    def __init__(self, pchannel: _Optional[str] = ..., vcids: _Optional[_Iterable[int]] = ..., bytes_s: _Optional[_Iterable[int]] = ..., request_us: _Optional[_Iterable[int]] = ..., coordination_us: _Optional[int] = ...) -> None: ...

class DiskStatus(_message.Message):
    __slots__ = ("directory", "total_bytes", "free_bytes", "retained_bytes", "copying_bytes", "deleting_bytes", "limit_bytes")
    DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    RETAINED_BYTES_FIELD_NUMBER: _ClassVar[int]
    COPYING_BYTES_FIELD_NUMBER: _ClassVar[int]
    DELETING_BYTES_FIELD_NUMBER: _ClassVar[int]
    LIMIT_BYTES_FIELD_NUMBER: _ClassVar[int]
    directory: str
    total_bytes: int
    free_bytes: int
    retained_bytes: int
    copying_bytes: int
    deleting_bytes: int
    limit_bytes: int
    def __init__(self, directory: _Optional[str] = ..., total_bytes: _Optional[int] = ..., free_bytes: _Optional[int] = ..., retained_bytes: _Optional[int] = ..., copying_bytes: _Optional[int] = ..., deleting_bytes: _Optional[int] = ..., limit_bytes: _Optional[int] = ...) -> None: ...

class RetentionHolder(_message.Message):
    __slots__ = ("channel", "subscription", "size_bytes", "replica", "removal")
    CHANNEL_FIELD_NUMBER: _ClassVar[int]
    SUBSCRIPTION_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    REMOVAL_FIELD_NUMBER: _ClassVar[int]
    channel: str
    subscription: str
    size_bytes: int
    replica: str
    removal: str
    def __init__(self, channel: _Optional[str] = ..., subscription: _Optional[str] = ..., size_bytes: _Optional[int] = ..., replica: _Optional[str] = ..., removal: _Optional[str] = ...) -> None: ...

class BlockedLetters(_message.Message):
    __slots__ = ("channel", "queue", "letters")
    CHANNEL_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    LETTERS_FIELD_NUMBER: _ClassVar[int]
    channel: str
    queue: str
    letters: int
    def __init__(self, channel: _Optional[str] = ..., queue: _Optional[str] = ..., letters: _Optional[int] = ...) -> None: ...

class PchannelStatus(_message.Message):
    __slots__ = ("pchannel", "term", "state", "done_bytes", "total_bytes", "reason", "bytes_s", "lag_ms", "memory_bytes", "vchannels", "vchannels_limit", "messages_s", "delivered_s", "ticks_ahead_min", "archive_bytes", "archive_backlog_bytes", "archive_lag_ms", "splits", "split_state", "revision", "slowed_channels", "slowed_count", "slowed_bytes_s", "slowed_by_disk", "disk", "holders", "unadopted", "passed_replicas", "with_dead_letters", "blocked_letters")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    DONE_BYTES_FIELD_NUMBER: _ClassVar[int]
    TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    BYTES_S_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    VCHANNELS_FIELD_NUMBER: _ClassVar[int]
    VCHANNELS_LIMIT_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_S_FIELD_NUMBER: _ClassVar[int]
    DELIVERED_S_FIELD_NUMBER: _ClassVar[int]
    TICKS_AHEAD_MIN_FIELD_NUMBER: _ClassVar[int]
    ARCHIVE_BYTES_FIELD_NUMBER: _ClassVar[int]
    ARCHIVE_BACKLOG_BYTES_FIELD_NUMBER: _ClassVar[int]
    ARCHIVE_LAG_MS_FIELD_NUMBER: _ClassVar[int]
    SPLITS_FIELD_NUMBER: _ClassVar[int]
    SPLIT_STATE_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SLOWED_CHANNELS_FIELD_NUMBER: _ClassVar[int]
    SLOWED_COUNT_FIELD_NUMBER: _ClassVar[int]
    SLOWED_BYTES_S_FIELD_NUMBER: _ClassVar[int]
    SLOWED_BY_DISK_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    UNADOPTED_FIELD_NUMBER: _ClassVar[int]
    PASSED_REPLICAS_FIELD_NUMBER: _ClassVar[int]
    WITH_DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_LETTERS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    term: int
    state: str
    done_bytes: int
    total_bytes: int
    reason: str
    bytes_s: float
    lag_ms: int
    memory_bytes: int
    vchannels: int
    vchannels_limit: int
    messages_s: int
    delivered_s: int
    ticks_ahead_min: int
    archive_bytes: int
    archive_backlog_bytes: int
    archive_lag_ms: int
    splits: int
    split_state: str
    revision: int
    slowed_channels: _containers.RepeatedScalarFieldContainer[str]
    slowed_count: int
    slowed_bytes_s: int
    slowed_by_disk: bool
    disk: DiskStatus
    holders: _containers.RepeatedCompositeFieldContainer[RetentionHolder]
    unadopted: int
    passed_replicas: _containers.RepeatedScalarFieldContainer[int]
    with_dead_letters: _containers.RepeatedScalarFieldContainer[str]
    blocked_letters: _containers.RepeatedCompositeFieldContainer[BlockedLetters]
    def __init__(self, pchannel: _Optional[str] = ..., term: _Optional[int] = ..., state: _Optional[str] = ..., done_bytes: _Optional[int] = ..., total_bytes: _Optional[int] = ..., reason: _Optional[str] = ..., bytes_s: _Optional[float] = ..., lag_ms: _Optional[int] = ..., memory_bytes: _Optional[int] = ..., vchannels: _Optional[int] = ..., vchannels_limit: _Optional[int] = ..., messages_s: _Optional[int] = ..., delivered_s: _Optional[int] = ..., ticks_ahead_min: _Optional[int] = ..., archive_bytes: _Optional[int] = ..., archive_backlog_bytes: _Optional[int] = ..., archive_lag_ms: _Optional[int] = ..., splits: _Optional[int] = ..., split_state: _Optional[str] = ..., revision: _Optional[int] = ..., slowed_channels: _Optional[_Iterable[str]] = ..., slowed_count: _Optional[int] = ..., slowed_bytes_s: _Optional[int] = ..., slowed_by_disk: bool = ..., disk: _Optional[_Union[DiskStatus, _Mapping]] = ..., holders: _Optional[_Iterable[_Union[RetentionHolder, _Mapping]]] = ..., unadopted: _Optional[int] = ..., passed_replicas: _Optional[_Iterable[int]] = ..., with_dead_letters: _Optional[_Iterable[str]] = ..., blocked_letters: _Optional[_Iterable[_Union[BlockedLetters, _Mapping]]] = ...) -> None: ...

class AssignRequest(_message.Message):
    __slots__ = ("pchannel", "log", "log_id", "term", "incarnation", "epoch")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    LOG_ID_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    log: str
    log_id: str
    term: int
    incarnation: str
    epoch: int
    def __init__(self, pchannel: _Optional[str] = ..., log: _Optional[str] = ..., log_id: _Optional[str] = ..., term: _Optional[int] = ..., incarnation: _Optional[str] = ..., epoch: _Optional[int] = ...) -> None: ...

class ReleaseRequest(_message.Message):
    __slots__ = ("pchannel", "term", "incarnation", "epoch")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    term: int
    incarnation: str
    epoch: int
    def __init__(self, pchannel: _Optional[str] = ..., term: _Optional[int] = ..., incarnation: _Optional[str] = ..., epoch: _Optional[int] = ...) -> None: ...

class RollRequest(_message.Message):
    __slots__ = ("pchannel",)
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    def __init__(self, pchannel: _Optional[str] = ...) -> None: ...

class SplitLogRequest(_message.Message):
    __slots__ = ("pchannel", "term", "portions")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    PORTIONS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    term: int
    portions: _containers.RepeatedCompositeFieldContainer[Portion]
    def __init__(self, pchannel: _Optional[str] = ..., term: _Optional[int] = ..., portions: _Optional[_Iterable[_Union[Portion, _Mapping]]] = ...) -> None: ...

class Portion(_message.Message):
    __slots__ = ("node", "slots")
    NODE_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    node: str
    slots: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, node: _Optional[str] = ..., slots: _Optional[_Iterable[int]] = ...) -> None: ...

class VerifyTxnRequest(_message.Message):
    __slots__ = ("pchannel", "transactional_id", "producer", "epoch", "participants", "prove")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    TRANSACTIONAL_ID_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    PARTICIPANTS_FIELD_NUMBER: _ClassVar[int]
    PROVE_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    transactional_id: str
    producer: int
    epoch: int
    participants: _containers.RepeatedCompositeFieldContainer[TxnParticipant]
    prove: bool
    def __init__(self, pchannel: _Optional[str] = ..., transactional_id: _Optional[str] = ..., producer: _Optional[int] = ..., epoch: _Optional[int] = ..., participants: _Optional[_Iterable[_Union[TxnParticipant, _Mapping]]] = ..., prove: bool = ...) -> None: ...

class TxnParticipant(_message.Message):
    __slots__ = ("pchannel", "name", "vcid")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    name: str
    vcid: int
    def __init__(self, pchannel: _Optional[str] = ..., name: _Optional[str] = ..., vcid: _Optional[int] = ...) -> None: ...

class TxnVerified(_message.Message):
    __slots__ = ("number",)
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    number: int
    def __init__(self, number: _Optional[int] = ...) -> None: ...

class WriteTxnMarkersRequest(_message.Message):
    __slots__ = ("pchannel", "producer", "number", "is_commit", "vcids", "groups")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    IS_COMMIT_FIELD_NUMBER: _ClassVar[int]
    VCIDS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    producer: int
    number: int
    is_commit: bool
    vcids: _containers.RepeatedScalarFieldContainer[int]
    groups: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, pchannel: _Optional[str] = ..., producer: _Optional[int] = ..., number: _Optional[int] = ..., is_commit: bool = ..., vcids: _Optional[_Iterable[int]] = ..., groups: _Optional[_Iterable[str]] = ...) -> None: ...

class FindTxnRequest(_message.Message):
    __slots__ = ("pchannel", "transactional_id", "producer", "number", "aborts")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    TRANSACTIONAL_ID_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    ABORTS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    transactional_id: str
    producer: int
    number: int
    aborts: bool
    def __init__(self, pchannel: _Optional[str] = ..., transactional_id: _Optional[str] = ..., producer: _Optional[int] = ..., number: _Optional[int] = ..., aborts: bool = ...) -> None: ...

class TxnFound(_message.Message):
    __slots__ = ("is_unfinished",)
    IS_UNFINISHED_FIELD_NUMBER: _ClassVar[int]
    is_unfinished: bool
    def __init__(self, is_unfinished: bool = ...) -> None: ...

class ConfigureShareGroupRequest(_message.Message):
    __slots__ = ("pchannel", "group", "settings", "without")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    group: str
    settings: _containers.RepeatedCompositeFieldContainer[ShareSetting]
    without: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, pchannel: _Optional[str] = ..., group: _Optional[str] = ..., settings: _Optional[_Iterable[_Union[ShareSetting, _Mapping]]] = ..., without: _Optional[_Iterable[str]] = ...) -> None: ...

class ShareSetting(_message.Message):
    __slots__ = ("name", "value")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    name: str
    value: str
    def __init__(self, name: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...

class ShareGroupSettings(_message.Message):
    __slots__ = ("settings", "vcids", "owner", "exists")
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    VCIDS_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    EXISTS_FIELD_NUMBER: _ClassVar[int]
    settings: _containers.RepeatedCompositeFieldContainer[ShareSetting]
    vcids: _containers.RepeatedScalarFieldContainer[int]
    owner: str
    exists: bool
    def __init__(self, settings: _Optional[_Iterable[_Union[ShareSetting, _Mapping]]] = ..., vcids: _Optional[_Iterable[int]] = ..., owner: _Optional[str] = ..., exists: bool = ...) -> None: ...

class ListEndsRequest(_message.Message):
    __slots__ = ("pchannel", "after")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    after: int
    def __init__(self, pchannel: _Optional[str] = ..., after: _Optional[int] = ...) -> None: ...

class PartitionEnds(_message.Message):
    __slots__ = ("vcids", "topics", "starts", "ends", "more")
    VCIDS_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    STARTS_FIELD_NUMBER: _ClassVar[int]
    ENDS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    vcids: _containers.RepeatedScalarFieldContainer[int]
    topics: _containers.RepeatedScalarFieldContainer[str]
    starts: _containers.RepeatedScalarFieldContainer[int]
    ends: _containers.RepeatedScalarFieldContainer[int]
    more: bool
    def __init__(self, vcids: _Optional[_Iterable[int]] = ..., topics: _Optional[_Iterable[str]] = ..., starts: _Optional[_Iterable[int]] = ..., ends: _Optional[_Iterable[int]] = ..., more: bool = ...) -> None: ...

class AppendControlRequest(_message.Message):
    __slots__ = ("pchannel", "term", "kind", "vcid", "name", "trim_before", "retention_age_s", "retention_bytes", "broadcast_id", "broadcast_floor", "payload", "type", "version", "broadcasts", "tick", "partitions", "force")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TRIM_BEFORE_FIELD_NUMBER: _ClassVar[int]
    RETENTION_AGE_S_FIELD_NUMBER: _ClassVar[int]
    RETENTION_BYTES_FIELD_NUMBER: _ClassVar[int]
    BROADCAST_ID_FIELD_NUMBER: _ClassVar[int]
    BROADCAST_FLOOR_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    BROADCASTS_FIELD_NUMBER: _ClassVar[int]
    TICK_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    term: int
    kind: str
    vcid: int
    name: str
    trim_before: int
    retention_age_s: int
    retention_bytes: int
    broadcast_id: int
    broadcast_floor: int
    payload: bytes
    type: str
    version: int
    broadcasts: _containers.RepeatedCompositeFieldContainer[BroadcastCopy]
    tick: int
    partitions: int
    force: bool
    def __init__(self, pchannel: _Optional[str] = ..., term: _Optional[int] = ..., kind: _Optional[str] = ..., vcid: _Optional[int] = ..., name: _Optional[str] = ..., trim_before: _Optional[int] = ..., retention_age_s: _Optional[int] = ..., retention_bytes: _Optional[int] = ..., broadcast_id: _Optional[int] = ..., broadcast_floor: _Optional[int] = ..., payload: _Optional[bytes] = ..., type: _Optional[str] = ..., version: _Optional[int] = ..., broadcasts: _Optional[_Iterable[_Union[BroadcastCopy, _Mapping]]] = ..., tick: _Optional[int] = ..., partitions: _Optional[int] = ..., force: bool = ...) -> None: ...

class BroadcastCopy(_message.Message):
    __slots__ = ("id", "payload", "type", "properties", "key", "partitions", "remember_s")
    ID_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    PROPERTIES_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    REMEMBER_S_FIELD_NUMBER: _ClassVar[int]
    id: int
    payload: bytes
    type: str
    properties: _containers.RepeatedCompositeFieldContainer[_values_pb2.Property]
    key: str
    partitions: _containers.RepeatedScalarFieldContainer[int]
    remember_s: int
    def __init__(self, id: _Optional[int] = ..., payload: _Optional[bytes] = ..., type: _Optional[str] = ..., properties: _Optional[_Iterable[_Union[_values_pb2.Property, _Mapping]]] = ..., key: _Optional[str] = ..., partitions: _Optional[_Iterable[int]] = ..., remember_s: _Optional[int] = ...) -> None: ...

class ControlWritten(_message.Message):
    __slots__ = ("position", "positions", "is_guarded")
    POSITION_FIELD_NUMBER: _ClassVar[int]
    POSITIONS_FIELD_NUMBER: _ClassVar[int]
    IS_GUARDED_FIELD_NUMBER: _ClassVar[int]
    position: _values_pb2.Position
    positions: _containers.RepeatedCompositeFieldContainer[_values_pb2.Position]
    is_guarded: bool
    def __init__(self, position: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., positions: _Optional[_Iterable[_Union[_values_pb2.Position, _Mapping]]] = ..., is_guarded: bool = ...) -> None: ...

class PauseLogRequest(_message.Message):
    __slots__ = ("pchannel", "pause_ms")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    PAUSE_MS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    pause_ms: int
    def __init__(self, pchannel: _Optional[str] = ..., pause_ms: _Optional[int] = ...) -> None: ...

class ConfirmedEnd(_message.Message):
    __slots__ = ("seq",)
    SEQ_FIELD_NUMBER: _ClassVar[int]
    seq: int
    def __init__(self, seq: _Optional[int] = ...) -> None: ...

class RestoreGroupRequest(_message.Message):
    __slots__ = ("pchannel", "group", "vcids", "offsets", "metadata", "owner")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    VCIDS_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    group: str
    vcids: _containers.RepeatedScalarFieldContainer[int]
    offsets: _containers.RepeatedScalarFieldContainer[int]
    metadata: _containers.RepeatedScalarFieldContainer[str]
    owner: str
    def __init__(self, pchannel: _Optional[str] = ..., group: _Optional[str] = ..., vcids: _Optional[_Iterable[int]] = ..., offsets: _Optional[_Iterable[int]] = ..., metadata: _Optional[_Iterable[str]] = ..., owner: _Optional[str] = ...) -> None: ...

class RestoreShareGroupRequest(_message.Message):
    __slots__ = ("pchannel", "group", "topic", "first_vcid", "partitions", "applied", "settings", "owner")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    FIRST_VCID_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    group: str
    topic: str
    first_vcid: int
    partitions: int
    applied: _containers.RepeatedCompositeFieldContainer[ShareSetting]
    settings: _containers.RepeatedCompositeFieldContainer[ShareSetting]
    owner: str
    def __init__(self, pchannel: _Optional[str] = ..., group: _Optional[str] = ..., topic: _Optional[str] = ..., first_vcid: _Optional[int] = ..., partitions: _Optional[int] = ..., applied: _Optional[_Iterable[_Union[ShareSetting, _Mapping]]] = ..., settings: _Optional[_Iterable[_Union[ShareSetting, _Mapping]]] = ..., owner: _Optional[str] = ...) -> None: ...

class ListSlowestGroupsRequest(_message.Message):
    __slots__ = ("pchannel", "vcids")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCIDS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcids: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, pchannel: _Optional[str] = ..., vcids: _Optional[_Iterable[int]] = ...) -> None: ...

class GroupOffsets(_message.Message):
    __slots__ = ("groups", "vcids", "offsets")
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    VCIDS_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    groups: _containers.RepeatedScalarFieldContainer[str]
    vcids: _containers.RepeatedScalarFieldContainer[int]
    offsets: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, groups: _Optional[_Iterable[str]] = ..., vcids: _Optional[_Iterable[int]] = ..., offsets: _Optional[_Iterable[int]] = ...) -> None: ...

class GuardPartitionRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "step", "topic", "number", "partitions")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    step: GuardStep
    topic: str
    number: int
    partitions: int
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., step: _Optional[_Union[GuardStep, str]] = ..., topic: _Optional[str] = ..., number: _Optional[int] = ..., partitions: _Optional[int] = ...) -> None: ...

class DeletePartitionRequest(_message.Message):
    __slots__ = ("pchannel", "term", "vcid", "epoch", "number", "unchanged_since", "origin", "idle_s")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    UNCHANGED_SINCE_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    IDLE_S_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    term: int
    vcid: int
    epoch: int
    number: int
    unchanged_since: _values_pb2.Position
    origin: _values_pb2.PartitionId
    idle_s: int
    def __init__(self, pchannel: _Optional[str] = ..., term: _Optional[int] = ..., vcid: _Optional[int] = ..., epoch: _Optional[int] = ..., number: _Optional[int] = ..., unchanged_since: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., origin: _Optional[_Union[_values_pb2.PartitionId, _Mapping]] = ..., idle_s: _Optional[int] = ...) -> None: ...

class PartitionFate(_message.Message):
    __slots__ = ("is_deleted",)
    IS_DELETED_FIELD_NUMBER: _ClassVar[int]
    is_deleted: bool
    def __init__(self, is_deleted: bool = ...) -> None: ...

class MeasureIdlenessRequest(_message.Message):
    __slots__ = ("pchannel", "record_after_ms", "vcids", "idle_s")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    RECORD_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    VCIDS_FIELD_NUMBER: _ClassVar[int]
    IDLE_S_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    record_after_ms: int
    vcids: _containers.RepeatedScalarFieldContainer[int]
    idle_s: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, pchannel: _Optional[str] = ..., record_after_ms: _Optional[int] = ..., vcids: _Optional[_Iterable[int]] = ..., idle_s: _Optional[_Iterable[int]] = ...) -> None: ...

class Idleness(_message.Message):
    __slots__ = ("left_ms",)
    LEFT_MS_FIELD_NUMBER: _ClassVar[int]
    left_ms: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, left_ms: _Optional[_Iterable[int]] = ...) -> None: ...

class FinishPartitionRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "unchanged_since", "origin")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    UNCHANGED_SINCE_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    unchanged_since: _values_pb2.Position
    origin: _values_pb2.PartitionId
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., unchanged_since: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., origin: _Optional[_Union[_values_pb2.PartitionId, _Mapping]] = ...) -> None: ...

class ScrubLogRequest(_message.Message):
    __slots__ = ("pchannel", "token", "stage")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    STAGE_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    token: str
    stage: int
    def __init__(self, pchannel: _Optional[str] = ..., token: _Optional[str] = ..., stage: _Optional[int] = ...) -> None: ...

class ScrubState(_message.Message):
    __slots__ = ("obstacle", "is_needed", "moved_bytes")
    OBSTACLE_FIELD_NUMBER: _ClassVar[int]
    IS_NEEDED_FIELD_NUMBER: _ClassVar[int]
    MOVED_BYTES_FIELD_NUMBER: _ClassVar[int]
    obstacle: str
    is_needed: bool
    moved_bytes: int
    def __init__(self, obstacle: _Optional[str] = ..., is_needed: bool = ..., moved_bytes: _Optional[int] = ...) -> None: ...

class GetErasureRequest(_message.Message):
    __slots__ = ("pchannel", "vcids")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCIDS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcids: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, pchannel: _Optional[str] = ..., vcids: _Optional[_Iterable[int]] = ...) -> None: ...

class ErasureReport(_message.Message):
    __slots__ = ("numbers", "clean_offsets", "counts", "cleared")
    NUMBERS_FIELD_NUMBER: _ClassVar[int]
    CLEAN_OFFSETS_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    CLEARED_FIELD_NUMBER: _ClassVar[int]
    numbers: _containers.RepeatedScalarFieldContainer[int]
    clean_offsets: _containers.RepeatedScalarFieldContainer[int]
    counts: _containers.RepeatedScalarFieldContainer[int]
    cleared: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, numbers: _Optional[_Iterable[int]] = ..., clean_offsets: _Optional[_Iterable[int]] = ..., counts: _Optional[_Iterable[int]] = ..., cleared: _Optional[_Iterable[int]] = ...) -> None: ...

class ListMovedKeysRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "number", "first", "end", "most_keys")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    MOST_KEYS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    number: int
    first: int
    end: int
    most_keys: int
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., number: _Optional[int] = ..., first: _Optional[int] = ..., end: _Optional[int] = ..., most_keys: _Optional[int] = ...) -> None: ...

class MovedKeys(_message.Message):
    __slots__ = ("end", "keys", "counts")
    END_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    end: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    counts: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, end: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ..., counts: _Optional[_Iterable[int]] = ...) -> None: ...

class ListHoldsRequest(_message.Message):
    __slots__ = ("pchannel", "vcid")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ...) -> None: ...

class HoldList(_message.Message):
    __slots__ = ("holds", "seen")
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    holds: _containers.RepeatedCompositeFieldContainer[_values_pb2.ReplicaHold]
    seen: int
    def __init__(self, holds: _Optional[_Iterable[_Union[_values_pb2.ReplicaHold, _Mapping]]] = ..., seen: _Optional[int] = ...) -> None: ...

class SetHoldRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "replica", "is_whole", "seen", "position", "trim")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    IS_WHOLE_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    TRIM_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    replica: str
    is_whole: bool
    seen: int
    position: _values_pb2.Position
    trim: bool
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., replica: _Optional[str] = ..., is_whole: bool = ..., seen: _Optional[int] = ..., position: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., trim: bool = ...) -> None: ...

class ListLetterSendersRequest(_message.Message):
    __slots__ = ("pchannel", "dead_letters")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    dead_letters: str
    def __init__(self, pchannel: _Optional[str] = ..., dead_letters: _Optional[str] = ...) -> None: ...

class LetterSenders(_message.Message):
    __slots__ = ("partitions", "queues")
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    partitions: _containers.RepeatedScalarFieldContainer[str]
    queues: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, partitions: _Optional[_Iterable[str]] = ..., queues: _Optional[_Iterable[str]] = ...) -> None: ...
