from woodpecker.streaming.v1 import values_pb2 as _values_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class SeqAndIndex(_message.Message):
    __slots__ = ("seq", "index")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    seq: int
    index: int
    def __init__(self, seq: _Optional[int] = ..., index: _Optional[int] = ...) -> None: ...

class SnapshotPosition(_message.Message):
    __slots__ = ("seq", "index", "tick", "low", "term", "vcid", "created_tick", "tombstones_end")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TICK_FIELD_NUMBER: _ClassVar[int]
    LOW_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    CREATED_TICK_FIELD_NUMBER: _ClassVar[int]
    TOMBSTONES_END_FIELD_NUMBER: _ClassVar[int]
    seq: int
    index: int
    tick: int
    low: int
    term: int
    vcid: int
    created_tick: int
    tombstones_end: SeqAndIndex
    def __init__(self, seq: _Optional[int] = ..., index: _Optional[int] = ..., tick: _Optional[int] = ..., low: _Optional[int] = ..., term: _Optional[int] = ..., vcid: _Optional[int] = ..., created_tick: _Optional[int] = ..., tombstones_end: _Optional[_Union[SeqAndIndex, _Mapping]] = ...) -> None: ...

class SnapshotFolder(_message.Message):
    __slots__ = ("prefix", "log", "store")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    STORE_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    log: str
    store: str
    def __init__(self, prefix: _Optional[str] = ..., log: _Optional[str] = ..., store: _Optional[str] = ...) -> None: ...

class SnapshotObject(_message.Message):
    __slots__ = ("name", "size", "digest")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    name: str
    size: int
    digest: str
    def __init__(self, name: _Optional[str] = ..., size: _Optional[int] = ..., digest: _Optional[str] = ...) -> None: ...

class KeepPolicy(_message.Message):
    __slots__ = ("snapshots", "history_s", "trims")
    SNAPSHOTS_FIELD_NUMBER: _ClassVar[int]
    HISTORY_S_FIELD_NUMBER: _ClassVar[int]
    TRIMS_FIELD_NUMBER: _ClassVar[int]
    snapshots: int
    history_s: int
    trims: bool
    def __init__(self, snapshots: _Optional[int] = ..., history_s: _Optional[int] = ..., trims: bool = ...) -> None: ...

class KeepOptions(_message.Message):
    __slots__ = ("snapshots", "history_s", "trims")
    SNAPSHOTS_FIELD_NUMBER: _ClassVar[int]
    HISTORY_S_FIELD_NUMBER: _ClassVar[int]
    TRIMS_FIELD_NUMBER: _ClassVar[int]
    snapshots: int
    history_s: int
    trims: bool
    def __init__(self, snapshots: _Optional[int] = ..., history_s: _Optional[int] = ..., trims: bool = ...) -> None: ...

class SnapshotHead(_message.Message):
    __slots__ = ("replica", "partition", "replica_id", "number", "token", "positions", "messages", "saved_ms", "size", "node", "form", "keep", "folder", "objects", "root")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    REPLICA_ID_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    POSITIONS_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    SAVED_MS_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    FORM_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    FOLDER_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    replica: str
    partition: int
    replica_id: str
    number: int
    token: str
    positions: _containers.RepeatedCompositeFieldContainer[SnapshotPosition]
    messages: int
    saved_ms: int
    size: int
    node: str
    form: str
    keep: KeepPolicy
    folder: SnapshotFolder
    objects: _containers.RepeatedCompositeFieldContainer[SnapshotObject]
    root: bytes
    def __init__(self, replica: _Optional[str] = ..., partition: _Optional[int] = ..., replica_id: _Optional[str] = ..., number: _Optional[int] = ..., token: _Optional[str] = ..., positions: _Optional[_Iterable[_Union[SnapshotPosition, _Mapping]]] = ..., messages: _Optional[int] = ..., saved_ms: _Optional[int] = ..., size: _Optional[int] = ..., node: _Optional[str] = ..., form: _Optional[str] = ..., keep: _Optional[_Union[KeepPolicy, _Mapping]] = ..., folder: _Optional[_Union[SnapshotFolder, _Mapping]] = ..., objects: _Optional[_Iterable[_Union[SnapshotObject, _Mapping]]] = ..., root: _Optional[bytes] = ...) -> None: ...

class FolderSweep(_message.Message):
    __slots__ = ("folder", "below", "needed")
    FOLDER_FIELD_NUMBER: _ClassVar[int]
    BELOW_FIELD_NUMBER: _ClassVar[int]
    NEEDED_FIELD_NUMBER: _ClassVar[int]
    folder: SnapshotFolder
    below: int
    needed: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, folder: _Optional[_Union[SnapshotFolder, _Mapping]] = ..., below: _Optional[int] = ..., needed: _Optional[_Iterable[str]] = ...) -> None: ...

class ReplicaRef(_message.Message):
    __slots__ = ("channel", "name", "vcid", "is_whole", "standing")
    CHANNEL_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    IS_WHOLE_FIELD_NUMBER: _ClassVar[int]
    STANDING_FIELD_NUMBER: _ClassVar[int]
    channel: str
    name: str
    vcid: int
    is_whole: bool
    standing: _values_pb2.Standing
    def __init__(self, channel: _Optional[str] = ..., name: _Optional[str] = ..., vcid: _Optional[int] = ..., is_whole: bool = ..., standing: _Optional[_Union[_values_pb2.Standing, _Mapping]] = ...) -> None: ...

class RegisterReplicaRequest(_message.Message):
    __slots__ = ("replica", "keep")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    replica: ReplicaRef
    keep: KeepOptions
    def __init__(self, replica: _Optional[_Union[ReplicaRef, _Mapping]] = ..., keep: _Optional[_Union[KeepOptions, _Mapping]] = ...) -> None: ...

class SnapshotFault(_message.Message):
    __slots__ = ("number", "problem", "is_damage")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    IS_DAMAGE_FIELD_NUMBER: _ClassVar[int]
    number: int
    problem: str
    is_damage: bool
    def __init__(self, number: _Optional[int] = ..., problem: _Optional[str] = ..., is_damage: bool = ...) -> None: ...

class LoadBegun(_message.Message):
    __slots__ = ("head", "listed", "faults")
    HEAD_FIELD_NUMBER: _ClassVar[int]
    LISTED_FIELD_NUMBER: _ClassVar[int]
    FAULTS_FIELD_NUMBER: _ClassVar[int]
    head: SnapshotHead
    listed: int
    faults: _containers.RepeatedCompositeFieldContainer[SnapshotFault]
    def __init__(self, head: _Optional[_Union[SnapshotHead, _Mapping]] = ..., listed: _Optional[int] = ..., faults: _Optional[_Iterable[_Union[SnapshotFault, _Mapping]]] = ...) -> None: ...

class BeginLoadRequest(_message.Message):
    __slots__ = ("replica", "session", "skip", "until_us", "until", "node", "connection")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SKIP_FIELD_NUMBER: _ClassVar[int]
    UNTIL_US_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    CONNECTION_FIELD_NUMBER: _ClassVar[int]
    replica: ReplicaRef
    session: str
    skip: _containers.RepeatedScalarFieldContainer[int]
    until_us: int
    until: _containers.RepeatedCompositeFieldContainer[SnapshotPosition]
    node: str
    connection: str
    def __init__(self, replica: _Optional[_Union[ReplicaRef, _Mapping]] = ..., session: _Optional[str] = ..., skip: _Optional[_Iterable[int]] = ..., until_us: _Optional[int] = ..., until: _Optional[_Iterable[_Union[SnapshotPosition, _Mapping]]] = ..., node: _Optional[str] = ..., connection: _Optional[str] = ...) -> None: ...

class EndLoadRequest(_message.Message):
    __slots__ = ("replica", "session")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    replica: ReplicaRef
    session: str
    def __init__(self, replica: _Optional[_Union[ReplicaRef, _Mapping]] = ..., session: _Optional[str] = ...) -> None: ...

class ReportDamageRequest(_message.Message):
    __slots__ = ("replica", "number", "token", "problem")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    replica: ReplicaRef
    number: int
    token: str
    problem: str
    def __init__(self, replica: _Optional[_Union[ReplicaRef, _Mapping]] = ..., number: _Optional[int] = ..., token: _Optional[str] = ..., problem: _Optional[str] = ...) -> None: ...

class SaveBegun(_message.Message):
    __slots__ = ("outcome", "newest", "needs_repair", "saver", "number", "token", "folder", "base")
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    NEWEST_FIELD_NUMBER: _ClassVar[int]
    NEEDS_REPAIR_FIELD_NUMBER: _ClassVar[int]
    SAVER_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    FOLDER_FIELD_NUMBER: _ClassVar[int]
    BASE_FIELD_NUMBER: _ClassVar[int]
    outcome: str
    newest: SnapshotHead
    needs_repair: bool
    saver: str
    number: int
    token: str
    folder: SnapshotFolder
    base: SnapshotHead
    def __init__(self, outcome: _Optional[str] = ..., newest: _Optional[_Union[SnapshotHead, _Mapping]] = ..., needs_repair: bool = ..., saver: _Optional[str] = ..., number: _Optional[int] = ..., token: _Optional[str] = ..., folder: _Optional[_Union[SnapshotFolder, _Mapping]] = ..., base: _Optional[_Union[SnapshotHead, _Mapping]] = ...) -> None: ...

class BeginSaveRequest(_message.Message):
    __slots__ = ("replica", "session", "node", "keep", "known", "applied", "log", "log_id", "store")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    KNOWN_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    LOG_ID_FIELD_NUMBER: _ClassVar[int]
    STORE_FIELD_NUMBER: _ClassVar[int]
    replica: ReplicaRef
    session: str
    node: str
    keep: KeepOptions
    known: int
    applied: _containers.RepeatedCompositeFieldContainer[SnapshotPosition]
    log: str
    log_id: str
    store: str
    def __init__(self, replica: _Optional[_Union[ReplicaRef, _Mapping]] = ..., session: _Optional[str] = ..., node: _Optional[str] = ..., keep: _Optional[_Union[KeepOptions, _Mapping]] = ..., known: _Optional[int] = ..., applied: _Optional[_Iterable[_Union[SnapshotPosition, _Mapping]]] = ..., log: _Optional[str] = ..., log_id: _Optional[str] = ..., store: _Optional[str] = ...) -> None: ...

class SaveEnded(_message.Message):
    __slots__ = ("outcome", "problem", "newest", "sweeps", "repeats")
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    NEWEST_FIELD_NUMBER: _ClassVar[int]
    SWEEPS_FIELD_NUMBER: _ClassVar[int]
    REPEATS_FIELD_NUMBER: _ClassVar[int]
    outcome: str
    problem: str
    newest: SnapshotHead
    sweeps: _containers.RepeatedCompositeFieldContainer[FolderSweep]
    repeats: int
    def __init__(self, outcome: _Optional[str] = ..., problem: _Optional[str] = ..., newest: _Optional[_Union[SnapshotHead, _Mapping]] = ..., sweeps: _Optional[_Iterable[_Union[FolderSweep, _Mapping]]] = ..., repeats: _Optional[int] = ...) -> None: ...

class FinishSaveRequest(_message.Message):
    __slots__ = ("replica", "number", "token", "positions", "messages", "size", "form", "objects", "root")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    POSITIONS_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    FORM_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    replica: ReplicaRef
    number: int
    token: str
    positions: _containers.RepeatedCompositeFieldContainer[SnapshotPosition]
    messages: int
    size: int
    form: str
    objects: _containers.RepeatedCompositeFieldContainer[SnapshotObject]
    root: bytes
    def __init__(self, replica: _Optional[_Union[ReplicaRef, _Mapping]] = ..., number: _Optional[int] = ..., token: _Optional[str] = ..., positions: _Optional[_Iterable[_Union[SnapshotPosition, _Mapping]]] = ..., messages: _Optional[int] = ..., size: _Optional[int] = ..., form: _Optional[str] = ..., objects: _Optional[_Iterable[_Union[SnapshotObject, _Mapping]]] = ..., root: _Optional[bytes] = ...) -> None: ...

class AbortSaveRequest(_message.Message):
    __slots__ = ("replica", "number", "token")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    replica: ReplicaRef
    number: int
    token: str
    def __init__(self, replica: _Optional[_Union[ReplicaRef, _Mapping]] = ..., number: _Optional[int] = ..., token: _Optional[str] = ...) -> None: ...

class ReplicaReport(_message.Message):
    __slots__ = ("replica", "session", "node", "state", "bookmark", "error", "loading", "loading_number", "saving_number", "failed_saves")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    BOOKMARK_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    LOADING_FIELD_NUMBER: _ClassVar[int]
    LOADING_NUMBER_FIELD_NUMBER: _ClassVar[int]
    SAVING_NUMBER_FIELD_NUMBER: _ClassVar[int]
    FAILED_SAVES_FIELD_NUMBER: _ClassVar[int]
    replica: ReplicaRef
    session: str
    node: str
    state: str
    bookmark: str
    error: str
    loading: str
    loading_number: int
    saving_number: int
    failed_saves: int
    def __init__(self, replica: _Optional[_Union[ReplicaRef, _Mapping]] = ..., session: _Optional[str] = ..., node: _Optional[str] = ..., state: _Optional[str] = ..., bookmark: _Optional[str] = ..., error: _Optional[str] = ..., loading: _Optional[str] = ..., loading_number: _Optional[int] = ..., saving_number: _Optional[int] = ..., failed_saves: _Optional[int] = ...) -> None: ...

class ReplicasReported(_message.Message):
    __slots__ = ("lost_saves",)
    LOST_SAVES_FIELD_NUMBER: _ClassVar[int]
    lost_saves: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, lost_saves: _Optional[_Iterable[str]] = ...) -> None: ...

class ReportReplicasRequest(_message.Message):
    __slots__ = ("reports",)
    REPORTS_FIELD_NUMBER: _ClassVar[int]
    reports: _containers.RepeatedCompositeFieldContainer[ReplicaReport]
    def __init__(self, reports: _Optional[_Iterable[_Union[ReplicaReport, _Mapping]]] = ...) -> None: ...

class ReplicaNodeInfo(_message.Message):
    __slots__ = ("node", "session", "state", "bookmark", "error", "silent_ms", "unmoved_ms", "lag_messages", "lag_ms", "loading_number", "is_saving", "failed_saves")
    NODE_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    BOOKMARK_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    SILENT_MS_FIELD_NUMBER: _ClassVar[int]
    UNMOVED_MS_FIELD_NUMBER: _ClassVar[int]
    LAG_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    LOADING_NUMBER_FIELD_NUMBER: _ClassVar[int]
    IS_SAVING_FIELD_NUMBER: _ClassVar[int]
    FAILED_SAVES_FIELD_NUMBER: _ClassVar[int]
    node: str
    session: str
    state: str
    bookmark: str
    error: str
    silent_ms: int
    unmoved_ms: int
    lag_messages: int
    lag_ms: int
    loading_number: int
    is_saving: bool
    failed_saves: int
    def __init__(self, node: _Optional[str] = ..., session: _Optional[str] = ..., state: _Optional[str] = ..., bookmark: _Optional[str] = ..., error: _Optional[str] = ..., silent_ms: _Optional[int] = ..., unmoved_ms: _Optional[int] = ..., lag_messages: _Optional[int] = ..., lag_ms: _Optional[int] = ..., loading_number: _Optional[int] = ..., is_saving: bool = ..., failed_saves: _Optional[int] = ...) -> None: ...

class SnapshotInfo(_message.Message):
    __slots__ = ("number", "saved_ms", "size", "messages", "node", "form", "bookmark", "log", "store", "problem", "is_retired")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    SAVED_MS_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    FORM_FIELD_NUMBER: _ClassVar[int]
    BOOKMARK_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    STORE_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    IS_RETIRED_FIELD_NUMBER: _ClassVar[int]
    number: int
    saved_ms: int
    size: int
    messages: int
    node: str
    form: str
    bookmark: str
    log: str
    store: str
    problem: str
    is_retired: bool
    def __init__(self, number: _Optional[int] = ..., saved_ms: _Optional[int] = ..., size: _Optional[int] = ..., messages: _Optional[int] = ..., node: _Optional[str] = ..., form: _Optional[str] = ..., bookmark: _Optional[str] = ..., log: _Optional[str] = ..., store: _Optional[str] = ..., problem: _Optional[str] = ..., is_retired: bool = ...) -> None: ...

class ReplicaInfo(_message.Message):
    __slots__ = ("channel", "name", "partition", "is_registered", "keep", "stored_bytes", "snapshots", "nodes", "problem", "lag_messages", "lag_ms", "vanished")
    CHANNEL_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    IS_REGISTERED_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    STORED_BYTES_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOTS_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    LAG_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    VANISHED_FIELD_NUMBER: _ClassVar[int]
    channel: str
    name: str
    partition: int
    is_registered: bool
    keep: KeepPolicy
    stored_bytes: int
    snapshots: _containers.RepeatedCompositeFieldContainer[SnapshotInfo]
    nodes: _containers.RepeatedCompositeFieldContainer[ReplicaNodeInfo]
    problem: str
    lag_messages: int
    lag_ms: int
    vanished: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, channel: _Optional[str] = ..., name: _Optional[str] = ..., partition: _Optional[int] = ..., is_registered: bool = ..., keep: _Optional[_Union[KeepPolicy, _Mapping]] = ..., stored_bytes: _Optional[int] = ..., snapshots: _Optional[_Iterable[_Union[SnapshotInfo, _Mapping]]] = ..., nodes: _Optional[_Iterable[_Union[ReplicaNodeInfo, _Mapping]]] = ..., problem: _Optional[str] = ..., lag_messages: _Optional[int] = ..., lag_ms: _Optional[int] = ..., vanished: _Optional[_Iterable[str]] = ...) -> None: ...

class ReplicaInfos(_message.Message):
    __slots__ = ("replicas", "continues_after")
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    CONTINUES_AFTER_FIELD_NUMBER: _ClassVar[int]
    replicas: _containers.RepeatedCompositeFieldContainer[ReplicaInfo]
    continues_after: str
    def __init__(self, replicas: _Optional[_Iterable[_Union[ReplicaInfo, _Mapping]]] = ..., continues_after: _Optional[str] = ...) -> None: ...

class DescribeReplicasRequest(_message.Message):
    __slots__ = ("channel", "start_after")
    CHANNEL_FIELD_NUMBER: _ClassVar[int]
    START_AFTER_FIELD_NUMBER: _ClassVar[int]
    channel: str
    start_after: str
    def __init__(self, channel: _Optional[str] = ..., start_after: _Optional[str] = ...) -> None: ...

class ReplicaDeleted(_message.Message):
    __slots__ = ("left",)
    LEFT_FIELD_NUMBER: _ClassVar[int]
    left: _containers.RepeatedCompositeFieldContainer[SnapshotFolder]
    def __init__(self, left: _Optional[_Iterable[_Union[SnapshotFolder, _Mapping]]] = ...) -> None: ...

class DeleteReplicaRequest(_message.Message):
    __slots__ = ("replica", "force")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    replica: ReplicaRef
    force: bool
    def __init__(self, replica: _Optional[_Union[ReplicaRef, _Mapping]] = ..., force: bool = ...) -> None: ...

class Backlog(_message.Message):
    __slots__ = ("messages", "age_ms")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    messages: int
    age_ms: int
    def __init__(self, messages: _Optional[int] = ..., age_ms: _Optional[int] = ...) -> None: ...

class Backlogs(_message.Message):
    __slots__ = ("backlogs",)
    BACKLOGS_FIELD_NUMBER: _ClassVar[int]
    backlogs: _containers.RepeatedCompositeFieldContainer[Backlog]
    def __init__(self, backlogs: _Optional[_Iterable[_Union[Backlog, _Mapping]]] = ...) -> None: ...

class MeasureBacklogRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "positions")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    POSITIONS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    positions: _containers.RepeatedCompositeFieldContainer[_values_pb2.Position]
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., positions: _Optional[_Iterable[_Union[_values_pb2.Position, _Mapping]]] = ...) -> None: ...

class AdoptSnapshotsRequest(_message.Message):
    __slots__ = ("replica", "old_name", "log", "log_id", "store", "is_open", "has_heads", "heads")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    OLD_NAME_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    LOG_ID_FIELD_NUMBER: _ClassVar[int]
    STORE_FIELD_NUMBER: _ClassVar[int]
    IS_OPEN_FIELD_NUMBER: _ClassVar[int]
    HAS_HEADS_FIELD_NUMBER: _ClassVar[int]
    HEADS_FIELD_NUMBER: _ClassVar[int]
    replica: ReplicaRef
    old_name: str
    log: str
    log_id: str
    store: str
    is_open: bool
    has_heads: bool
    heads: _containers.RepeatedCompositeFieldContainer[SnapshotHead]
    def __init__(self, replica: _Optional[_Union[ReplicaRef, _Mapping]] = ..., old_name: _Optional[str] = ..., log: _Optional[str] = ..., log_id: _Optional[str] = ..., store: _Optional[str] = ..., is_open: bool = ..., has_heads: bool = ..., heads: _Optional[_Iterable[_Union[SnapshotHead, _Mapping]]] = ...) -> None: ...

class AdoptionStep(_message.Message):
    __slots__ = ("needs_heads", "needs_fence")
    NEEDS_HEADS_FIELD_NUMBER: _ClassVar[int]
    NEEDS_FENCE_FIELD_NUMBER: _ClassVar[int]
    needs_heads: bool
    needs_fence: bool
    def __init__(self, needs_heads: bool = ..., needs_fence: bool = ...) -> None: ...
