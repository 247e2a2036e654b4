from woodpecker.streaming.v1 import values_pb2 as _values_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class QueueReport(_message.Message):
    __slots__ = ("name", "ack_wait_ms", "max_deliveries", "dead_letters", "is_ordered", "is_committed", "holds", "first", "end", "waiting", "running", "delayed", "rejected", "dead", "workers", "is_at_limit", "where", "trouble", "done", "closed", "suspects", "busiest_key", "owner", "sent_back", "copies")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ACK_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    IS_ORDERED_FIELD_NUMBER: _ClassVar[int]
    IS_COMMITTED_FIELD_NUMBER: _ClassVar[int]
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    DELAYED_FIELD_NUMBER: _ClassVar[int]
    REJECTED_FIELD_NUMBER: _ClassVar[int]
    DEAD_FIELD_NUMBER: _ClassVar[int]
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    IS_AT_LIMIT_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    TROUBLE_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    SUSPECTS_FIELD_NUMBER: _ClassVar[int]
    BUSIEST_KEY_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    SENT_BACK_FIELD_NUMBER: _ClassVar[int]
    COPIES_FIELD_NUMBER: _ClassVar[int]
    name: str
    ack_wait_ms: int
    max_deliveries: int
    dead_letters: str
    is_ordered: bool
    is_committed: bool
    holds: bool
    first: int
    end: int
    waiting: int
    running: int
    delayed: int
    rejected: int
    dead: int
    workers: int
    is_at_limit: bool
    where: _values_pb2.Where
    trouble: str
    done: _values_pb2.Position
    closed: _containers.RepeatedScalarFieldContainer[int]
    suspects: int
    busiest_key: bytes
    owner: str
    sent_back: int
    copies: int
    def __init__(self, name: _Optional[str] = ..., ack_wait_ms: _Optional[int] = ..., max_deliveries: _Optional[int] = ..., dead_letters: _Optional[str] = ..., is_ordered: bool = ..., is_committed: bool = ..., holds: bool = ..., first: _Optional[int] = ..., end: _Optional[int] = ..., waiting: _Optional[int] = ..., running: _Optional[int] = ..., delayed: _Optional[int] = ..., rejected: _Optional[int] = ..., dead: _Optional[int] = ..., workers: _Optional[int] = ..., is_at_limit: bool = ..., where: _Optional[_Union[_values_pb2.Where, _Mapping]] = ..., trouble: _Optional[str] = ..., done: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., closed: _Optional[_Iterable[int]] = ..., suspects: _Optional[int] = ..., busiest_key: _Optional[bytes] = ..., owner: _Optional[str] = ..., sent_back: _Optional[int] = ..., copies: _Optional[int] = ...) -> None: ...

class QueueReports(_message.Message):
    __slots__ = ("queues",)
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    queues: _containers.RepeatedCompositeFieldContainer[QueueReport]
    def __init__(self, queues: _Optional[_Iterable[_Union[QueueReport, _Mapping]]] = ...) -> None: ...

class ListQueuesRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "name", "locate", "durable")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    LOCATE_FIELD_NUMBER: _ClassVar[int]
    DURABLE_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    name: str
    locate: bool
    durable: bool
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., name: _Optional[str] = ..., locate: bool = ..., durable: bool = ...) -> None: ...

class CreateQueueRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "name", "ack_wait_ms", "max_deliveries", "is_committed", "start", "offset", "dead_letters", "is_ordered", "where", "holds", "owner")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ACK_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    IS_COMMITTED_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    IS_ORDERED_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    name: str
    ack_wait_ms: int
    max_deliveries: int
    is_committed: bool
    start: _values_pb2.Start
    offset: int
    dead_letters: str
    is_ordered: bool
    where: _values_pb2.Where
    holds: bool
    owner: str
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., name: _Optional[str] = ..., ack_wait_ms: _Optional[int] = ..., max_deliveries: _Optional[int] = ..., is_committed: bool = ..., start: _Optional[_Union[_values_pb2.Start, _Mapping]] = ..., offset: _Optional[int] = ..., dead_letters: _Optional[str] = ..., is_ordered: bool = ..., where: _Optional[_Union[_values_pb2.Where, _Mapping]] = ..., holds: bool = ..., owner: _Optional[str] = ...) -> None: ...

class ChangeQueueRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "name", "ack_wait_ms", "max_deliveries", "is_committed")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ACK_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    IS_COMMITTED_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    name: str
    ack_wait_ms: int
    max_deliveries: int
    is_committed: bool
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., name: _Optional[str] = ..., ack_wait_ms: _Optional[int] = ..., max_deliveries: _Optional[int] = ..., is_committed: bool = ...) -> None: ...

class ResetQueueRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "name", "start", "offset")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    name: str
    start: _values_pb2.Start
    offset: int
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., name: _Optional[str] = ..., start: _Optional[_Union[_values_pb2.Start, _Mapping]] = ..., offset: _Optional[int] = ...) -> None: ...

class RemoveQueueRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "name")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    name: str
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., name: _Optional[str] = ...) -> None: ...

class RedriveJobsRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "name", "offsets", "ids", "letters", "ticks", "contents", "stored", "sent_back")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    IDS_FIELD_NUMBER: _ClassVar[int]
    LETTERS_FIELD_NUMBER: _ClassVar[int]
    TICKS_FIELD_NUMBER: _ClassVar[int]
    CONTENTS_FIELD_NUMBER: _ClassVar[int]
    STORED_FIELD_NUMBER: _ClassVar[int]
    SENT_BACK_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    name: str
    offsets: _containers.RepeatedScalarFieldContainer[int]
    ids: _containers.RepeatedScalarFieldContainer[str]
    letters: _containers.RepeatedScalarFieldContainer[int]
    ticks: _containers.RepeatedScalarFieldContainer[int]
    contents: _containers.RepeatedScalarFieldContainer[bytes]
    stored: _containers.RepeatedScalarFieldContainer[int]
    sent_back: int
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., name: _Optional[str] = ..., offsets: _Optional[_Iterable[int]] = ..., ids: _Optional[_Iterable[str]] = ..., letters: _Optional[_Iterable[int]] = ..., ticks: _Optional[_Iterable[int]] = ..., contents: _Optional[_Iterable[bytes]] = ..., stored: _Optional[_Iterable[int]] = ..., sent_back: _Optional[int] = ...) -> None: ...

class JobsRedriven(_message.Message):
    __slots__ = ("handled", "missing", "sent_back")
    HANDLED_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    SENT_BACK_FIELD_NUMBER: _ClassVar[int]
    handled: int
    missing: int
    sent_back: int
    def __init__(self, handled: _Optional[int] = ..., missing: _Optional[int] = ..., sent_back: _Optional[int] = ...) -> None: ...
