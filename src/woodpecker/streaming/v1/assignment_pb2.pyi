from woodpecker.streaming.v1 import manager_pb2 as _manager_pb2
from woodpecker.streaming.v1 import values_pb2 as _values_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class AgreeOnKeysRequest(_message.Message):
    __slots__ = ("name", "vcid", "partitions")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    name: str
    vcid: int
    partitions: int
    def __init__(self, name: _Optional[str] = ..., vcid: _Optional[int] = ..., partitions: _Optional[int] = ...) -> None: ...

class FinishChannelRequest(_message.Message):
    __slots__ = ("name", "vcid", "unchanged_since", "origin")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    UNCHANGED_SINCE_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    name: str
    vcid: int
    unchanged_since: _values_pb2.Position
    origin: _values_pb2.PartitionId
    def __init__(self, name: _Optional[str] = ..., vcid: _Optional[int] = ..., unchanged_since: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., origin: _Optional[_Union[_values_pb2.PartitionId, _Mapping]] = ...) -> None: ...

class DiscoverUp(_message.Message):
    __slots__ = ("discover_hello", "report", "close", "required")
    DISCOVER_HELLO_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    CLOSE_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_FIELD_NUMBER: _ClassVar[int]
    discover_hello: DiscoverHello
    report: Report
    close: _values_pb2.Close
    required: bool
    def __init__(self, discover_hello: _Optional[_Union[DiscoverHello, _Mapping]] = ..., report: _Optional[_Union[Report, _Mapping]] = ..., close: _Optional[_Union[_values_pb2.Close, _Mapping]] = ..., required: bool = ...) -> None: ...

class DiscoverDown(_message.Message):
    __slots__ = ("map_change", "close", "required")
    MAP_CHANGE_FIELD_NUMBER: _ClassVar[int]
    CLOSE_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_FIELD_NUMBER: _ClassVar[int]
    map_change: MapChange
    close: _values_pb2.Close
    required: bool
    def __init__(self, map_change: _Optional[_Union[MapChange, _Mapping]] = ..., close: _Optional[_Union[_values_pb2.Close, _Mapping]] = ..., required: bool = ...) -> None: ...

class DiscoverHello(_message.Message):
    __slots__ = ("client", "features")
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    client: str
    features: int
    def __init__(self, client: _Optional[str] = ..., features: _Optional[int] = ...) -> None: ...

class MapEntry(_message.Message):
    __slots__ = ("pchannel", "term", "node", "incarnation", "address", "serving")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    SERVING_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    term: int
    node: str
    incarnation: str
    address: str
    serving: bool
    def __init__(self, pchannel: _Optional[str] = ..., term: _Optional[int] = ..., node: _Optional[str] = ..., incarnation: _Optional[str] = ..., address: _Optional[str] = ..., serving: bool = ...) -> None: ...

class MapVersion(_message.Message):
    __slots__ = ("epoch", "counter")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    COUNTER_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    counter: int
    def __init__(self, epoch: _Optional[int] = ..., counter: _Optional[int] = ...) -> None: ...

class MapChange(_message.Message):
    __slots__ = ("version", "entries", "digest", "since", "removed", "grown", "cessions")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    GROWN_FIELD_NUMBER: _ClassVar[int]
    CESSIONS_FIELD_NUMBER: _ClassVar[int]
    version: MapVersion
    entries: _containers.RepeatedCompositeFieldContainer[MapEntry]
    digest: str
    since: MapVersion
    removed: _containers.RepeatedScalarFieldContainer[str]
    grown: _containers.RepeatedScalarFieldContainer[int]
    cessions: _containers.RepeatedCompositeFieldContainer[Cession]
    def __init__(self, version: _Optional[_Union[MapVersion, _Mapping]] = ..., entries: _Optional[_Iterable[_Union[MapEntry, _Mapping]]] = ..., digest: _Optional[str] = ..., since: _Optional[_Union[MapVersion, _Mapping]] = ..., removed: _Optional[_Iterable[str]] = ..., grown: _Optional[_Iterable[int]] = ..., cessions: _Optional[_Iterable[_Union[Cession, _Mapping]]] = ...) -> None: ...

class Cession(_message.Message):
    __slots__ = ("parent", "child", "below", "slots")
    PARENT_FIELD_NUMBER: _ClassVar[int]
    CHILD_FIELD_NUMBER: _ClassVar[int]
    BELOW_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    parent: str
    child: str
    below: int
    slots: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, parent: _Optional[str] = ..., child: _Optional[str] = ..., below: _Optional[int] = ..., slots: _Optional[_Iterable[int]] = ...) -> None: ...

class Report(_message.Message):
    __slots__ = ("pchannel", "term", "kind", "resend_map", "connection")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    RESEND_MAP_FIELD_NUMBER: _ClassVar[int]
    CONNECTION_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    term: int
    kind: str
    resend_map: bool
    connection: str
    def __init__(self, pchannel: _Optional[str] = ..., term: _Optional[int] = ..., kind: _Optional[str] = ..., resend_map: bool = ..., connection: _Optional[str] = ...) -> None: ...

class LocateRequest(_message.Message):
    __slots__ = ("names", "cached")
    NAMES_FIELD_NUMBER: _ClassVar[int]
    CACHED_FIELD_NUMBER: _ClassVar[int]
    names: _containers.RepeatedScalarFieldContainer[str]
    cached: bool
    def __init__(self, names: _Optional[_Iterable[str]] = ..., cached: bool = ...) -> None: ...

class ScopeSubscriptionRequest(_message.Message):
    __slots__ = ("name", "vcid", "subscription", "is_single", "completes", "standing")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    SUBSCRIPTION_FIELD_NUMBER: _ClassVar[int]
    IS_SINGLE_FIELD_NUMBER: _ClassVar[int]
    COMPLETES_FIELD_NUMBER: _ClassVar[int]
    STANDING_FIELD_NUMBER: _ClassVar[int]
    name: str
    vcid: int
    subscription: str
    is_single: bool
    completes: bool
    standing: _values_pb2.Standing
    def __init__(self, name: _Optional[str] = ..., vcid: _Optional[int] = ..., subscription: _Optional[str] = ..., is_single: bool = ..., completes: bool = ..., standing: _Optional[_Union[_values_pb2.Standing, _Mapping]] = ...) -> None: ...

class AlignTicksRequest(_message.Message):
    __slots__ = ("name", "vcid")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    name: str
    vcid: int
    def __init__(self, name: _Optional[str] = ..., vcid: _Optional[int] = ...) -> None: ...

class Attribute(_message.Message):
    __slots__ = ("name", "value")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    name: str
    value: str
    def __init__(self, name: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...

class Channel(_message.Message):
    __slots__ = ("name", "vcid", "pchannel", "state", "retention_age_s", "retention_bytes", "attributes", "partitions", "topic", "epoch", "own_log", "settings_withheld", "first_epoch", "first_partitions")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    RETENTION_AGE_S_FIELD_NUMBER: _ClassVar[int]
    RETENTION_BYTES_FIELD_NUMBER: _ClassVar[int]
    ATTRIBUTES_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    OWN_LOG_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_WITHHELD_FIELD_NUMBER: _ClassVar[int]
    FIRST_EPOCH_FIELD_NUMBER: _ClassVar[int]
    FIRST_PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    name: str
    vcid: int
    pchannel: str
    state: str
    retention_age_s: int
    retention_bytes: int
    attributes: _containers.RepeatedCompositeFieldContainer[Attribute]
    partitions: int
    topic: str
    epoch: int
    own_log: bool
    settings_withheld: bool
    first_epoch: int
    first_partitions: int
    def __init__(self, name: _Optional[str] = ..., vcid: _Optional[int] = ..., pchannel: _Optional[str] = ..., state: _Optional[str] = ..., retention_age_s: _Optional[int] = ..., retention_bytes: _Optional[int] = ..., attributes: _Optional[_Iterable[_Union[Attribute, _Mapping]]] = ..., partitions: _Optional[int] = ..., topic: _Optional[str] = ..., epoch: _Optional[int] = ..., own_log: bool = ..., settings_withheld: bool = ..., first_epoch: _Optional[int] = ..., first_partitions: _Optional[int] = ...) -> None: ...

class Channels(_message.Message):
    __slots__ = ("channels", "more", "announces_growth", "feature_level")
    CHANNELS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    ANNOUNCES_GROWTH_FIELD_NUMBER: _ClassVar[int]
    FEATURE_LEVEL_FIELD_NUMBER: _ClassVar[int]
    channels: _containers.RepeatedCompositeFieldContainer[Channel]
    more: bool
    announces_growth: bool
    feature_level: int
    def __init__(self, channels: _Optional[_Iterable[_Union[Channel, _Mapping]]] = ..., more: bool = ..., announces_growth: bool = ..., feature_level: _Optional[int] = ...) -> None: ...

class SyncCatalogRequest(_message.Message):
    __slots__ = ("epoch", "since", "limit", "confirm", "missing")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    CONFIRM_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    since: int
    limit: int
    confirm: bool
    missing: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, epoch: _Optional[int] = ..., since: _Optional[int] = ..., limit: _Optional[int] = ..., confirm: bool = ..., missing: _Optional[_Iterable[str]] = ...) -> None: ...

class CatalogChanges(_message.Message):
    __slots__ = ("epoch", "until", "latest", "starts_empty", "channels", "removed", "is_loading")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    LATEST_FIELD_NUMBER: _ClassVar[int]
    STARTS_EMPTY_FIELD_NUMBER: _ClassVar[int]
    CHANNELS_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    IS_LOADING_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    until: int
    latest: int
    starts_empty: bool
    channels: _containers.RepeatedCompositeFieldContainer[Channel]
    removed: _containers.RepeatedScalarFieldContainer[str]
    is_loading: bool
    def __init__(self, epoch: _Optional[int] = ..., until: _Optional[int] = ..., latest: _Optional[int] = ..., starts_empty: bool = ..., channels: _Optional[_Iterable[_Union[Channel, _Mapping]]] = ..., removed: _Optional[_Iterable[str]] = ..., is_loading: bool = ...) -> None: ...

class CreateChannelRequest(_message.Message):
    __slots__ = ("name", "request", "exist_ok", "pchannel", "retention_age_s", "retention_bytes", "attributes", "partitions", "own_log", "compact", "activate", "default_retention")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    EXIST_OK_FIELD_NUMBER: _ClassVar[int]
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    RETENTION_AGE_S_FIELD_NUMBER: _ClassVar[int]
    RETENTION_BYTES_FIELD_NUMBER: _ClassVar[int]
    ATTRIBUTES_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    OWN_LOG_FIELD_NUMBER: _ClassVar[int]
    COMPACT_FIELD_NUMBER: _ClassVar[int]
    ACTIVATE_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_RETENTION_FIELD_NUMBER: _ClassVar[int]
    name: str
    request: str
    exist_ok: bool
    pchannel: str
    retention_age_s: int
    retention_bytes: int
    attributes: _containers.RepeatedCompositeFieldContainer[Attribute]
    partitions: int
    own_log: bool
    compact: bool
    activate: _containers.RepeatedScalarFieldContainer[str]
    default_retention: bool
    def __init__(self, name: _Optional[str] = ..., request: _Optional[str] = ..., exist_ok: bool = ..., pchannel: _Optional[str] = ..., retention_age_s: _Optional[int] = ..., retention_bytes: _Optional[int] = ..., attributes: _Optional[_Iterable[_Union[Attribute, _Mapping]]] = ..., partitions: _Optional[int] = ..., own_log: bool = ..., compact: bool = ..., activate: _Optional[_Iterable[str]] = ..., default_retention: bool = ...) -> None: ...

class ChangeChannelRequest(_message.Message):
    __slots__ = ("name", "partitions", "retention_age_s", "attributes", "without", "compact", "retention_bytes", "activate", "default_retention", "force", "vcid")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_AGE_S_FIELD_NUMBER: _ClassVar[int]
    ATTRIBUTES_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_FIELD_NUMBER: _ClassVar[int]
    COMPACT_FIELD_NUMBER: _ClassVar[int]
    RETENTION_BYTES_FIELD_NUMBER: _ClassVar[int]
    ACTIVATE_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_RETENTION_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    name: str
    partitions: int
    retention_age_s: int
    attributes: _containers.RepeatedCompositeFieldContainer[Attribute]
    without: _containers.RepeatedScalarFieldContainer[str]
    compact: bool
    retention_bytes: int
    activate: _containers.RepeatedScalarFieldContainer[str]
    default_retention: bool
    force: bool
    vcid: int
    def __init__(self, name: _Optional[str] = ..., partitions: _Optional[int] = ..., retention_age_s: _Optional[int] = ..., attributes: _Optional[_Iterable[_Union[Attribute, _Mapping]]] = ..., without: _Optional[_Iterable[str]] = ..., compact: bool = ..., retention_bytes: _Optional[int] = ..., activate: _Optional[_Iterable[str]] = ..., default_retention: bool = ..., force: bool = ..., vcid: _Optional[int] = ...) -> None: ...

class CheckModeRequest(_message.Message):
    __slots__ = ("mode",)
    MODE_FIELD_NUMBER: _ClassVar[int]
    mode: str
    def __init__(self, mode: _Optional[str] = ...) -> None: ...

class ModeChecked(_message.Message):
    __slots__ = ("problem",)
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    problem: str
    def __init__(self, problem: _Optional[str] = ...) -> None: ...

class BeginRestoreRequest(_message.Message):
    __slots__ = ("name", "partitions", "mode", "more_vcids")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    MORE_VCIDS_FIELD_NUMBER: _ClassVar[int]
    name: str
    partitions: int
    mode: str
    more_vcids: int
    def __init__(self, name: _Optional[str] = ..., partitions: _Optional[int] = ..., mode: _Optional[str] = ..., more_vcids: _Optional[int] = ...) -> None: ...

class RestoreBegun(_message.Message):
    __slots__ = ("vcid",)
    VCID_FIELD_NUMBER: _ClassVar[int]
    vcid: int
    def __init__(self, vcid: _Optional[int] = ...) -> None: ...

class AdoptRestoreRequest(_message.Message):
    __slots__ = ("topics",)
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    topics: _containers.RepeatedCompositeFieldContainer[FinishRestoreRequest]
    def __init__(self, topics: _Optional[_Iterable[_Union[FinishRestoreRequest, _Mapping]]] = ...) -> None: ...

class FinishRestoreRequest(_message.Message):
    __slots__ = ("name", "request", "vcid", "pchannel", "partitions", "attributes", "retention_age_s", "own_log", "covered", "single_subscriptions", "first_partitions")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    ATTRIBUTES_FIELD_NUMBER: _ClassVar[int]
    RETENTION_AGE_S_FIELD_NUMBER: _ClassVar[int]
    OWN_LOG_FIELD_NUMBER: _ClassVar[int]
    COVERED_FIELD_NUMBER: _ClassVar[int]
    SINGLE_SUBSCRIPTIONS_FIELD_NUMBER: _ClassVar[int]
    FIRST_PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    name: str
    request: str
    vcid: int
    pchannel: str
    partitions: int
    attributes: _containers.RepeatedCompositeFieldContainer[Attribute]
    retention_age_s: int
    own_log: bool
    covered: int
    single_subscriptions: _containers.RepeatedScalarFieldContainer[str]
    first_partitions: int
    def __init__(self, name: _Optional[str] = ..., request: _Optional[str] = ..., vcid: _Optional[int] = ..., pchannel: _Optional[str] = ..., partitions: _Optional[int] = ..., attributes: _Optional[_Iterable[_Union[Attribute, _Mapping]]] = ..., retention_age_s: _Optional[int] = ..., own_log: bool = ..., covered: _Optional[int] = ..., single_subscriptions: _Optional[_Iterable[str]] = ..., first_partitions: _Optional[int] = ...) -> None: ...

class DeleteChannelRequest(_message.Message):
    __slots__ = ("name", "request", "vcid", "unchanged_since", "origin", "erase")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    UNCHANGED_SINCE_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    ERASE_FIELD_NUMBER: _ClassVar[int]
    name: str
    request: str
    vcid: int
    unchanged_since: _values_pb2.Position
    origin: _values_pb2.PartitionId
    erase: bool
    def __init__(self, name: _Optional[str] = ..., request: _Optional[str] = ..., vcid: _Optional[int] = ..., unchanged_since: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., origin: _Optional[_Union[_values_pb2.PartitionId, _Mapping]] = ..., erase: bool = ...) -> None: ...

class ListChannelsRequest(_message.Message):
    __slots__ = ("prefix", "start_after", "limit", "parts", "mirrors")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    START_AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    MIRRORS_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    start_after: str
    limit: int
    parts: bool
    mirrors: bool
    def __init__(self, prefix: _Optional[str] = ..., start_after: _Optional[str] = ..., limit: _Optional[int] = ..., parts: bool = ..., mirrors: bool = ...) -> None: ...

class DescribeClusterRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class NodeInfo(_message.Message):
    __slots__ = ("node", "incarnation", "address", "zone", "is_alive", "draining", "frozen", "pchannels", "version", "safe_to_terminate", "waits_for", "pacing", "streaming_is_drained", "held_producers", "sick", "store_fault", "memory", "overload")
    NODE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    IS_ALIVE_FIELD_NUMBER: _ClassVar[int]
    DRAINING_FIELD_NUMBER: _ClassVar[int]
    FROZEN_FIELD_NUMBER: _ClassVar[int]
    PCHANNELS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    SAFE_TO_TERMINATE_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    PACING_FIELD_NUMBER: _ClassVar[int]
    STREAMING_IS_DRAINED_FIELD_NUMBER: _ClassVar[int]
    HELD_PRODUCERS_FIELD_NUMBER: _ClassVar[int]
    SICK_FIELD_NUMBER: _ClassVar[int]
    STORE_FAULT_FIELD_NUMBER: _ClassVar[int]
    MEMORY_FIELD_NUMBER: _ClassVar[int]
    OVERLOAD_FIELD_NUMBER: _ClassVar[int]
    node: str
    incarnation: str
    address: str
    zone: str
    is_alive: bool
    draining: bool
    frozen: bool
    pchannels: _containers.RepeatedScalarFieldContainer[str]
    version: str
    safe_to_terminate: bool
    waits_for: str
    pacing: _manager_pb2.Pacing
    streaming_is_drained: bool
    held_producers: _containers.RepeatedCompositeFieldContainer[_manager_pb2.HeldProducer]
    sick: str
    store_fault: str
    memory: _manager_pb2.MemoryReport
    overload: _manager_pb2.Overload
    def __init__(self, node: _Optional[str] = ..., incarnation: _Optional[str] = ..., address: _Optional[str] = ..., zone: _Optional[str] = ..., is_alive: bool = ..., draining: bool = ..., frozen: bool = ..., pchannels: _Optional[_Iterable[str]] = ..., version: _Optional[str] = ..., safe_to_terminate: bool = ..., waits_for: _Optional[str] = ..., pacing: _Optional[_Union[_manager_pb2.Pacing, _Mapping]] = ..., streaming_is_drained: bool = ..., held_producers: _Optional[_Iterable[_Union[_manager_pb2.HeldProducer, _Mapping]]] = ..., sick: _Optional[str] = ..., store_fault: _Optional[str] = ..., memory: _Optional[_Union[_manager_pb2.MemoryReport, _Mapping]] = ..., overload: _Optional[_Union[_manager_pb2.Overload, _Mapping]] = ...) -> None: ...

class PchannelInfo(_message.Message):
    __slots__ = ("pchannel", "log", "term", "state", "node", "reason", "waits_for", "status", "mode")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    log: str
    term: int
    state: str
    node: str
    reason: str
    waits_for: str
    status: _manager_pb2.PchannelStatus
    mode: str
    def __init__(self, pchannel: _Optional[str] = ..., log: _Optional[str] = ..., term: _Optional[int] = ..., state: _Optional[str] = ..., node: _Optional[str] = ..., reason: _Optional[str] = ..., waits_for: _Optional[str] = ..., status: _Optional[_Union[_manager_pb2.PchannelStatus, _Mapping]] = ..., mode: _Optional[str] = ...) -> None: ...

class ClusterState(_message.Message):
    __slots__ = ("coordinator", "epoch", "features", "nodes", "pchannels", "bill", "rebalance_advice", "is_rebalancing", "rebalance_fault", "hot_partitions", "needs_more_logs", "last_rebalance", "broken_links", "store_fault", "erasure_fault", "channels")
    COORDINATOR_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    PCHANNELS_FIELD_NUMBER: _ClassVar[int]
    BILL_FIELD_NUMBER: _ClassVar[int]
    REBALANCE_ADVICE_FIELD_NUMBER: _ClassVar[int]
    IS_REBALANCING_FIELD_NUMBER: _ClassVar[int]
    REBALANCE_FAULT_FIELD_NUMBER: _ClassVar[int]
    HOT_PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    NEEDS_MORE_LOGS_FIELD_NUMBER: _ClassVar[int]
    LAST_REBALANCE_FIELD_NUMBER: _ClassVar[int]
    BROKEN_LINKS_FIELD_NUMBER: _ClassVar[int]
    STORE_FAULT_FIELD_NUMBER: _ClassVar[int]
    ERASURE_FAULT_FIELD_NUMBER: _ClassVar[int]
    CHANNELS_FIELD_NUMBER: _ClassVar[int]
    coordinator: str
    epoch: int
    features: int
    nodes: _containers.RepeatedCompositeFieldContainer[NodeInfo]
    pchannels: _containers.RepeatedCompositeFieldContainer[PchannelInfo]
    bill: _manager_pb2.Bill
    rebalance_advice: str
    is_rebalancing: bool
    rebalance_fault: str
    hot_partitions: _containers.RepeatedCompositeFieldContainer[HotPartition]
    needs_more_logs: bool
    last_rebalance: PastRebalance
    broken_links: _containers.RepeatedCompositeFieldContainer[BrokenLink]
    store_fault: str
    erasure_fault: str
    channels: int
    def __init__(self, coordinator: _Optional[str] = ..., epoch: _Optional[int] = ..., features: _Optional[int] = ..., nodes: _Optional[_Iterable[_Union[NodeInfo, _Mapping]]] = ..., pchannels: _Optional[_Iterable[_Union[PchannelInfo, _Mapping]]] = ..., bill: _Optional[_Union[_manager_pb2.Bill, _Mapping]] = ..., rebalance_advice: _Optional[str] = ..., is_rebalancing: bool = ..., rebalance_fault: _Optional[str] = ..., hot_partitions: _Optional[_Iterable[_Union[HotPartition, _Mapping]]] = ..., needs_more_logs: bool = ..., last_rebalance: _Optional[_Union[PastRebalance, _Mapping]] = ..., broken_links: _Optional[_Iterable[_Union[BrokenLink, _Mapping]]] = ..., store_fault: _Optional[str] = ..., erasure_fault: _Optional[str] = ..., channels: _Optional[int] = ...) -> None: ...

class PastRebalance(_message.Message):
    __slots__ = ("at_ms", "reason", "changes")
    AT_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    at_ms: int
    reason: str
    changes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, at_ms: _Optional[int] = ..., reason: _Optional[str] = ..., changes: _Optional[_Iterable[str]] = ...) -> None: ...

class BrokenLink(_message.Message):
    __slots__ = ("source", "target")
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    source: str
    target: str
    def __init__(self, source: _Optional[str] = ..., target: _Optional[str] = ...) -> None: ...

class HotPartition(_message.Message):
    __slots__ = ("channel", "partition", "node", "bytes_s")
    CHANNEL_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    BYTES_S_FIELD_NUMBER: _ClassVar[int]
    channel: str
    partition: int
    node: str
    bytes_s: int
    def __init__(self, channel: _Optional[str] = ..., partition: _Optional[int] = ..., node: _Optional[str] = ..., bytes_s: _Optional[int] = ...) -> None: ...

class MoveRequest(_message.Message):
    __slots__ = ("pchannel", "node")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    node: str
    def __init__(self, pchannel: _Optional[str] = ..., node: _Optional[str] = ...) -> None: ...

class FreezeRequest(_message.Message):
    __slots__ = ("node", "frozen")
    NODE_FIELD_NUMBER: _ClassVar[int]
    FROZEN_FIELD_NUMBER: _ClassVar[int]
    node: str
    frozen: bool
    def __init__(self, node: _Optional[str] = ..., frozen: bool = ...) -> None: ...

class DrainRequest(_message.Message):
    __slots__ = ("node", "draining")
    NODE_FIELD_NUMBER: _ClassVar[int]
    DRAINING_FIELD_NUMBER: _ClassVar[int]
    node: str
    draining: bool
    def __init__(self, node: _Optional[str] = ..., draining: bool = ...) -> None: ...

class SetPolicyRequest(_message.Message):
    __slots__ = ("balance", "expected_nodes")
    BALANCE_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_NODES_FIELD_NUMBER: _ClassVar[int]
    balance: bool
    expected_nodes: int
    def __init__(self, balance: bool = ..., expected_nodes: _Optional[int] = ...) -> None: ...

class AddPchannelsRequest(_message.Message):
    __slots__ = ("count",)
    COUNT_FIELD_NUMBER: _ClassVar[int]
    count: int
    def __init__(self, count: _Optional[int] = ...) -> None: ...

class RebalanceRequest(_message.Message):
    __slots__ = ("dry_run", "more_logs")
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    MORE_LOGS_FIELD_NUMBER: _ClassVar[int]
    dry_run: bool
    more_logs: bool
    def __init__(self, dry_run: bool = ..., more_logs: bool = ...) -> None: ...

class RebalancePlan(_message.Message):
    __slots__ = ("steps", "processes", "added_per_month", "hot_partitions", "guessed", "needs_more_logs")
    STEPS_FIELD_NUMBER: _ClassVar[int]
    PROCESSES_FIELD_NUMBER: _ClassVar[int]
    ADDED_PER_MONTH_FIELD_NUMBER: _ClassVar[int]
    HOT_PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    GUESSED_FIELD_NUMBER: _ClassVar[int]
    NEEDS_MORE_LOGS_FIELD_NUMBER: _ClassVar[int]
    steps: _containers.RepeatedCompositeFieldContainer[RebalanceStep]
    processes: _containers.RepeatedCompositeFieldContainer[ProcessShare]
    added_per_month: float
    hot_partitions: _containers.RepeatedCompositeFieldContainer[HotPartition]
    guessed: _containers.RepeatedScalarFieldContainer[str]
    needs_more_logs: bool
    def __init__(self, steps: _Optional[_Iterable[_Union[RebalanceStep, _Mapping]]] = ..., processes: _Optional[_Iterable[_Union[ProcessShare, _Mapping]]] = ..., added_per_month: _Optional[float] = ..., hot_partitions: _Optional[_Iterable[_Union[HotPartition, _Mapping]]] = ..., guessed: _Optional[_Iterable[str]] = ..., needs_more_logs: bool = ...) -> None: ...

class RebalanceStep(_message.Message):
    __slots__ = ("pchannel", "source", "target", "partitions", "slots")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    source: str
    target: str
    partitions: int
    slots: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, pchannel: _Optional[str] = ..., source: _Optional[str] = ..., target: _Optional[str] = ..., partitions: _Optional[int] = ..., slots: _Optional[_Iterable[int]] = ...) -> None: ...

class ProcessShare(_message.Message):
    __slots__ = ("node", "before", "after", "before_bytes_s", "after_bytes_s", "before_request_us", "after_request_us")
    NODE_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    BEFORE_BYTES_S_FIELD_NUMBER: _ClassVar[int]
    AFTER_BYTES_S_FIELD_NUMBER: _ClassVar[int]
    BEFORE_REQUEST_US_FIELD_NUMBER: _ClassVar[int]
    AFTER_REQUEST_US_FIELD_NUMBER: _ClassVar[int]
    node: str
    before: int
    after: int
    before_bytes_s: int
    after_bytes_s: int
    before_request_us: int
    after_request_us: int
    def __init__(self, node: _Optional[str] = ..., before: _Optional[int] = ..., after: _Optional[int] = ..., before_bytes_s: _Optional[int] = ..., after_bytes_s: _Optional[int] = ..., before_request_us: _Optional[int] = ..., after_request_us: _Optional[int] = ...) -> None: ...

class GetDefaultRetentionRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SetDefaultRetentionRequest(_message.Message):
    __slots__ = ("retention_ms",)
    RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    retention_ms: int
    def __init__(self, retention_ms: _Optional[int] = ...) -> None: ...

class DefaultRetention(_message.Message):
    __slots__ = ("retention_ms", "topics", "pending")
    RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    PENDING_FIELD_NUMBER: _ClassVar[int]
    retention_ms: int
    topics: int
    pending: int
    def __init__(self, retention_ms: _Optional[int] = ..., topics: _Optional[int] = ..., pending: _Optional[int] = ...) -> None: ...

class ProveRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Proven(_message.Message):
    __slots__ = ("process", "token")
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    process: str
    token: str
    def __init__(self, process: _Optional[str] = ..., token: _Optional[str] = ...) -> None: ...

class ReachRequest(_message.Message):
    __slots__ = ("address", "sender", "features_max", "listen")
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    SENDER_FIELD_NUMBER: _ClassVar[int]
    FEATURES_MAX_FIELD_NUMBER: _ClassVar[int]
    LISTEN_FIELD_NUMBER: _ClassVar[int]
    address: str
    sender: str
    features_max: int
    listen: bool
    def __init__(self, address: _Optional[str] = ..., sender: _Optional[str] = ..., features_max: _Optional[int] = ..., listen: bool = ...) -> None: ...

class Reached(_message.Message):
    __slots__ = ("is_there", "leads", "older")
    IS_THERE_FIELD_NUMBER: _ClassVar[int]
    LEADS_FIELD_NUMBER: _ClassVar[int]
    OLDER_FIELD_NUMBER: _ClassVar[int]
    is_there: bool
    leads: bool
    older: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, is_there: bool = ..., leads: bool = ..., older: _Optional[_Iterable[str]] = ...) -> None: ...
