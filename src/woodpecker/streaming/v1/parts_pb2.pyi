from woodpecker.streaming.v1 import replicas_pb2 as _replicas_pb2
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class PutPartRequest(_message.Message):
    __slots__ = ("replica", "prefix", "part", "left_bytes", "whole_bytes", "data")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    LEFT_BYTES_FIELD_NUMBER: _ClassVar[int]
    WHOLE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    replica: _replicas_pb2.ReplicaRef
    prefix: str
    part: str
    left_bytes: int
    whole_bytes: int
    data: bytes
    def __init__(self, replica: _Optional[_Union[_replicas_pb2.ReplicaRef, _Mapping]] = ..., prefix: _Optional[str] = ..., part: _Optional[str] = ..., left_bytes: _Optional[int] = ..., whole_bytes: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class PartStored(_message.Message):
    __slots__ = ("no_room",)
    NO_ROOM_FIELD_NUMBER: _ClassVar[int]
    no_room: str
    def __init__(self, no_room: _Optional[str] = ...) -> None: ...

class GetPartRequest(_message.Message):
    __slots__ = ("replica", "prefix", "part", "start", "length", "log")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    PART_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    LENGTH_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    replica: _replicas_pb2.ReplicaRef
    prefix: str
    part: str
    start: int
    length: int
    log: str
    def __init__(self, replica: _Optional[_Union[_replicas_pb2.ReplicaRef, _Mapping]] = ..., prefix: _Optional[str] = ..., part: _Optional[str] = ..., start: _Optional[int] = ..., length: _Optional[int] = ..., log: _Optional[str] = ...) -> None: ...

class PartData(_message.Message):
    __slots__ = ("is_missing", "data")
    IS_MISSING_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    is_missing: bool
    data: bytes
    def __init__(self, is_missing: bool = ..., data: _Optional[bytes] = ...) -> None: ...
