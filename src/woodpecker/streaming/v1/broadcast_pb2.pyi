from woodpecker.streaming.v1 import values_pb2 as _values_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class BroadcastRequest(_message.Message):
    __slots__ = ("key", "targets", "payload", "type", "resources", "generated_key_s", "user_prefix")
    KEY_FIELD_NUMBER: _ClassVar[int]
    TARGETS_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    RESOURCES_FIELD_NUMBER: _ClassVar[int]
    GENERATED_KEY_S_FIELD_NUMBER: _ClassVar[int]
    USER_PREFIX_FIELD_NUMBER: _ClassVar[int]
    key: str
    targets: _containers.RepeatedScalarFieldContainer[str]
    payload: bytes
    type: str
    resources: _containers.RepeatedScalarFieldContainer[str]
    generated_key_s: int
    user_prefix: str
    def __init__(self, key: _Optional[str] = ..., targets: _Optional[_Iterable[str]] = ..., payload: _Optional[bytes] = ..., type: _Optional[str] = ..., resources: _Optional[_Iterable[str]] = ..., generated_key_s: _Optional[int] = ..., user_prefix: _Optional[str] = ...) -> None: ...

class SendBroadcastRequest(_message.Message):
    __slots__ = ("key", "targets", "payload", "type", "resources", "generated_key_s", "user_prefix", "barrier", "properties", "remember_s")
    KEY_FIELD_NUMBER: _ClassVar[int]
    TARGETS_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    RESOURCES_FIELD_NUMBER: _ClassVar[int]
    GENERATED_KEY_S_FIELD_NUMBER: _ClassVar[int]
    USER_PREFIX_FIELD_NUMBER: _ClassVar[int]
    BARRIER_FIELD_NUMBER: _ClassVar[int]
    PROPERTIES_FIELD_NUMBER: _ClassVar[int]
    REMEMBER_S_FIELD_NUMBER: _ClassVar[int]
    key: str
    targets: _containers.RepeatedScalarFieldContainer[str]
    payload: bytes
    type: str
    resources: _containers.RepeatedScalarFieldContainer[str]
    generated_key_s: int
    user_prefix: str
    barrier: bool
    properties: _containers.RepeatedCompositeFieldContainer[_values_pb2.Property]
    remember_s: int
    def __init__(self, key: _Optional[str] = ..., targets: _Optional[_Iterable[str]] = ..., payload: _Optional[bytes] = ..., type: _Optional[str] = ..., resources: _Optional[_Iterable[str]] = ..., generated_key_s: _Optional[int] = ..., user_prefix: _Optional[str] = ..., barrier: bool = ..., properties: _Optional[_Iterable[_Union[_values_pb2.Property, _Mapping]]] = ..., remember_s: _Optional[int] = ...) -> None: ...

class CheckBroadcastRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: int
    def __init__(self, id: _Optional[int] = ...) -> None: ...

class BroadcastChecked(_message.Message):
    __slots__ = ("is_finished",)
    IS_FINISHED_FIELD_NUMBER: _ClassVar[int]
    is_finished: bool
    def __init__(self, is_finished: bool = ...) -> None: ...

class GetBroadcastRequest(_message.Message):
    __slots__ = ("key",)
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: str
    def __init__(self, key: _Optional[str] = ...) -> None: ...

class ListBroadcastsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ResumeBroadcastRequest(_message.Message):
    __slots__ = ("key", "skip")
    KEY_FIELD_NUMBER: _ClassVar[int]
    SKIP_FIELD_NUMBER: _ClassVar[int]
    key: str
    skip: bool
    def __init__(self, key: _Optional[str] = ..., skip: bool = ...) -> None: ...

class BroadcastInfo(_message.Message):
    __slots__ = ("id", "key", "state", "positions", "skipped", "reason", "origins")
    class PositionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: _values_pb2.Position
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[_values_pb2.Position, _Mapping]] = ...) -> None: ...
    class SkippedEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class OriginsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: _values_pb2.PartitionId
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[_values_pb2.PartitionId, _Mapping]] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    POSITIONS_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    ORIGINS_FIELD_NUMBER: _ClassVar[int]
    id: int
    key: str
    state: str
    positions: _containers.MessageMap[str, _values_pb2.Position]
    skipped: _containers.ScalarMap[str, str]
    reason: str
    origins: _containers.MessageMap[str, _values_pb2.PartitionId]
    def __init__(self, id: _Optional[int] = ..., key: _Optional[str] = ..., state: _Optional[str] = ..., positions: _Optional[_Mapping[str, _values_pb2.Position]] = ..., skipped: _Optional[_Mapping[str, str]] = ..., reason: _Optional[str] = ..., origins: _Optional[_Mapping[str, _values_pb2.PartitionId]] = ...) -> None: ...

class BroadcastList(_message.Message):
    __slots__ = ("broadcasts",)
    BROADCASTS_FIELD_NUMBER: _ClassVar[int]
    broadcasts: _containers.RepeatedCompositeFieldContainer[BroadcastInfo]
    def __init__(self, broadcasts: _Optional[_Iterable[_Union[BroadcastInfo, _Mapping]]] = ...) -> None: ...
