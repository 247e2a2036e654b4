from woodpecker.streaming.v1 import assignment_pb2 as _assignment_pb2
from woodpecker.streaming.v1 import values_pb2 as _values_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class MirroredPartition(_message.Message):
    __slots__ = ("vcid", "start", "end", "is_mirrored", "promoted_at", "copied_ms", "leader_epoch", "refusal", "complete_ms", "size_bytes", "oldest_ms")
    VCID_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    IS_MIRRORED_FIELD_NUMBER: _ClassVar[int]
    PROMOTED_AT_FIELD_NUMBER: _ClassVar[int]
    COPIED_MS_FIELD_NUMBER: _ClassVar[int]
    LEADER_EPOCH_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_MS_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    OLDEST_MS_FIELD_NUMBER: _ClassVar[int]
    vcid: int
    start: int
    end: int
    is_mirrored: bool
    promoted_at: int
    copied_ms: int
    leader_epoch: int
    refusal: _values_pb2.Refusal
    complete_ms: int
    size_bytes: int
    oldest_ms: int
    def __init__(self, vcid: _Optional[int] = ..., start: _Optional[int] = ..., end: _Optional[int] = ..., is_mirrored: bool = ..., promoted_at: _Optional[int] = ..., copied_ms: _Optional[int] = ..., leader_epoch: _Optional[int] = ..., refusal: _Optional[_Union[_values_pb2.Refusal, _Mapping]] = ..., complete_ms: _Optional[int] = ..., size_bytes: _Optional[int] = ..., oldest_ms: _Optional[int] = ...) -> None: ...

class MirroredPartitions(_message.Message):
    __slots__ = ("partitions",)
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    partitions: _containers.RepeatedCompositeFieldContainer[MirroredPartition]
    def __init__(self, partitions: _Optional[_Iterable[_Union[MirroredPartition, _Mapping]]] = ...) -> None: ...

class DescribeMirroredRequest(_message.Message):
    __slots__ = ("pchannel", "vcids")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCIDS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcids: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, pchannel: _Optional[str] = ..., vcids: _Optional[_Iterable[int]] = ...) -> None: ...

class CopiedRange(_message.Message):
    __slots__ = ("vcid", "expected_end", "end", "batches", "start", "leader_epoch", "complete_ms")
    VCID_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_END_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    LEADER_EPOCH_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_MS_FIELD_NUMBER: _ClassVar[int]
    vcid: int
    expected_end: int
    end: int
    batches: _containers.RepeatedScalarFieldContainer[bytes]
    start: int
    leader_epoch: int
    complete_ms: int
    def __init__(self, vcid: _Optional[int] = ..., expected_end: _Optional[int] = ..., end: _Optional[int] = ..., batches: _Optional[_Iterable[bytes]] = ..., start: _Optional[int] = ..., leader_epoch: _Optional[int] = ..., complete_ms: _Optional[int] = ...) -> None: ...

class AppendMirroredRequest(_message.Message):
    __slots__ = ("pchannel", "ranges")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    ranges: _containers.RepeatedCompositeFieldContainer[CopiedRange]
    def __init__(self, pchannel: _Optional[str] = ..., ranges: _Optional[_Iterable[_Union[CopiedRange, _Mapping]]] = ...) -> None: ...

class CopiedOffset(_message.Message):
    __slots__ = ("name", "vcid", "offset", "metadata", "expected", "is_deleted", "is_copy")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_FIELD_NUMBER: _ClassVar[int]
    IS_DELETED_FIELD_NUMBER: _ClassVar[int]
    IS_COPY_FIELD_NUMBER: _ClassVar[int]
    name: str
    vcid: int
    offset: int
    metadata: str
    expected: int
    is_deleted: bool
    is_copy: bool
    def __init__(self, name: _Optional[str] = ..., vcid: _Optional[int] = ..., offset: _Optional[int] = ..., metadata: _Optional[str] = ..., expected: _Optional[int] = ..., is_deleted: bool = ..., is_copy: bool = ...) -> None: ...

class CommitMirroredRequest(_message.Message):
    __slots__ = ("pchannel", "group", "offsets", "subscribes")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    SUBSCRIBES_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    group: str
    offsets: _containers.RepeatedCompositeFieldContainer[CopiedOffset]
    subscribes: bool
    def __init__(self, pchannel: _Optional[str] = ..., group: _Optional[str] = ..., offsets: _Optional[_Iterable[_Union[CopiedOffset, _Mapping]]] = ..., subscribes: bool = ...) -> None: ...

class MirroredGroup(_message.Message):
    __slots__ = ("homes", "has_moved", "offsets", "is_followed")
    HOMES_FIELD_NUMBER: _ClassVar[int]
    HAS_MOVED_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    IS_FOLLOWED_FIELD_NUMBER: _ClassVar[int]
    homes: int
    has_moved: bool
    offsets: _containers.RepeatedCompositeFieldContainer[CopiedOffset]
    is_followed: bool
    def __init__(self, homes: _Optional[int] = ..., has_moved: bool = ..., offsets: _Optional[_Iterable[_Union[CopiedOffset, _Mapping]]] = ..., is_followed: bool = ...) -> None: ...

class ListCopiedGroupsRequest(_message.Message):
    __slots__ = ("pchannel", "partitions")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    partitions: _containers.RepeatedCompositeFieldContainer[CopiedOffset]
    def __init__(self, pchannel: _Optional[str] = ..., partitions: _Optional[_Iterable[_Union[CopiedOffset, _Mapping]]] = ...) -> None: ...

class CopiedGroup(_message.Message):
    __slots__ = ("name", "vcids")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VCIDS_FIELD_NUMBER: _ClassVar[int]
    name: str
    vcids: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, name: _Optional[str] = ..., vcids: _Optional[_Iterable[int]] = ...) -> None: ...

class CopiedGroups(_message.Message):
    __slots__ = ("homes", "groups")
    HOMES_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    homes: int
    groups: _containers.RepeatedCompositeFieldContainer[CopiedGroup]
    def __init__(self, homes: _Optional[int] = ..., groups: _Optional[_Iterable[_Union[CopiedGroup, _Mapping]]] = ...) -> None: ...

class PromoteMirrorRequest(_message.Message):
    __slots__ = ("name", "vcid", "ends", "force", "finish")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    ENDS_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    FINISH_FIELD_NUMBER: _ClassVar[int]
    name: str
    vcid: int
    ends: _containers.RepeatedScalarFieldContainer[int]
    force: bool
    finish: bool
    def __init__(self, name: _Optional[str] = ..., vcid: _Optional[int] = ..., ends: _Optional[_Iterable[int]] = ..., force: bool = ..., finish: bool = ...) -> None: ...

class PromotePartitionsRequest(_message.Message):
    __slots__ = ("pchannel", "vcids", "ends", "dry_run", "finish")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCIDS_FIELD_NUMBER: _ClassVar[int]
    ENDS_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    FINISH_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcids: _containers.RepeatedScalarFieldContainer[int]
    ends: _containers.RepeatedScalarFieldContainer[int]
    dry_run: bool
    finish: bool
    def __init__(self, pchannel: _Optional[str] = ..., vcids: _Optional[_Iterable[int]] = ..., ends: _Optional[_Iterable[int]] = ..., dry_run: bool = ..., finish: bool = ...) -> None: ...

class RevertMirrorRequest(_message.Message):
    __slots__ = ("name", "vcid", "partitions", "servers", "topic_id", "dry_run")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    SERVERS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    name: str
    vcid: int
    partitions: int
    servers: str
    topic_id: str
    dry_run: bool
    def __init__(self, name: _Optional[str] = ..., vcid: _Optional[int] = ..., partitions: _Optional[int] = ..., servers: _Optional[str] = ..., topic_id: _Optional[str] = ..., dry_run: bool = ...) -> None: ...

class RevertPartitionsRequest(_message.Message):
    __slots__ = ("pchannel", "vcids", "dry_run")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCIDS_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcids: _containers.RepeatedScalarFieldContainer[int]
    dry_run: bool
    def __init__(self, pchannel: _Optional[str] = ..., vcids: _Optional[_Iterable[int]] = ..., dry_run: bool = ...) -> None: ...
