from woodpecker.streaming.v1 import values_pb2 as _values_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Disposition(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DISPOSITION_UNSPECIFIED: _ClassVar[Disposition]
    DISPOSITION_ACK: _ClassVar[Disposition]
    DISPOSITION_NACK: _ClassVar[Disposition]
    DISPOSITION_REJECT: _ClassVar[Disposition]
    DISPOSITION_EXTEND: _ClassVar[Disposition]
    DISPOSITION_RELEASE: _ClassVar[Disposition]
DISPOSITION_UNSPECIFIED: Disposition
DISPOSITION_ACK: Disposition
DISPOSITION_NACK: Disposition
DISPOSITION_REJECT: Disposition
DISPOSITION_EXTEND: Disposition
DISPOSITION_RELEASE: Disposition

class OpenSharedRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "name", "start", "ack_wait_ms", "max_deliveries", "dead_letters", "ordered", "where")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    ACK_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    ORDERED_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    name: str
    start: _values_pb2.Start
    ack_wait_ms: int
    max_deliveries: int
    dead_letters: str
    ordered: bool
    where: _values_pb2.Where
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., name: _Optional[str] = ..., start: _Optional[_Union[_values_pb2.Start, _Mapping]] = ..., ack_wait_ms: _Optional[int] = ..., max_deliveries: _Optional[int] = ..., dead_letters: _Optional[str] = ..., ordered: bool = ..., where: _Optional[_Union[_values_pb2.Where, _Mapping]] = ...) -> None: ...

class SharedState(_message.Message):
    __slots__ = ("ack_wait_ms", "max_deliveries", "dead_letters", "ordered", "where")
    ACK_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    ORDERED_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    ack_wait_ms: int
    max_deliveries: int
    dead_letters: str
    ordered: bool
    where: _values_pb2.Where
    def __init__(self, ack_wait_ms: _Optional[int] = ..., max_deliveries: _Optional[int] = ..., dead_letters: _Optional[str] = ..., ordered: bool = ..., where: _Optional[_Union[_values_pb2.Where, _Mapping]] = ...) -> None: ...

class WorkHello(_message.Message):
    __slots__ = ("pchannel", "term", "incarnation", "client", "splits")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    SPLITS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    term: int
    incarnation: str
    client: str
    splits: int
    def __init__(self, pchannel: _Optional[str] = ..., term: _Optional[int] = ..., incarnation: _Optional[str] = ..., client: _Optional[str] = ..., splits: _Optional[int] = ...) -> None: ...

class WorkReady(_message.Message):
    __slots__ = ("term",)
    TERM_FIELD_NUMBER: _ClassVar[int]
    term: int
    def __init__(self, term: _Optional[int] = ...) -> None: ...

class Join(_message.Message):
    __slots__ = ("worker", "vcid", "name", "generation", "held", "reports_running")
    WORKER_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    REPORTS_RUNNING_FIELD_NUMBER: _ClassVar[int]
    worker: int
    vcid: int
    name: str
    generation: int
    held: _containers.RepeatedScalarFieldContainer[int]
    reports_running: bool
    def __init__(self, worker: _Optional[int] = ..., vcid: _Optional[int] = ..., name: _Optional[str] = ..., generation: _Optional[int] = ..., held: _Optional[_Iterable[int]] = ..., reports_running: bool = ...) -> None: ...

class Joined(_message.Message):
    __slots__ = ("worker", "generation", "ack_wait_ms", "created_tick")
    WORKER_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    ACK_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    CREATED_TICK_FIELD_NUMBER: _ClassVar[int]
    worker: int
    generation: int
    ack_wait_ms: int
    created_tick: int
    def __init__(self, worker: _Optional[int] = ..., generation: _Optional[int] = ..., ack_wait_ms: _Optional[int] = ..., created_tick: _Optional[int] = ...) -> None: ...

class Demand(_message.Message):
    __slots__ = ("worker", "total")
    WORKER_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    worker: int
    total: int
    def __init__(self, worker: _Optional[int] = ..., total: _Optional[int] = ...) -> None: ...

class Jobs(_message.Message):
    __slots__ = ("worker", "generation", "ack_wait_ms", "offsets", "delivery_counts", "messages", "seqs", "ticks", "indexes", "size_bytes", "suspects", "max_deliveries")
    WORKER_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    ACK_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    DELIVERY_COUNTS_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    SEQS_FIELD_NUMBER: _ClassVar[int]
    TICKS_FIELD_NUMBER: _ClassVar[int]
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    SUSPECTS_FIELD_NUMBER: _ClassVar[int]
    MAX_DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    worker: int
    generation: int
    ack_wait_ms: int
    offsets: _containers.RepeatedScalarFieldContainer[int]
    delivery_counts: _containers.RepeatedScalarFieldContainer[int]
    messages: _values_pb2.Messages
    seqs: _containers.RepeatedScalarFieldContainer[int]
    ticks: _containers.RepeatedScalarFieldContainer[int]
    indexes: _containers.RepeatedScalarFieldContainer[int]
    size_bytes: int
    suspects: _containers.RepeatedScalarFieldContainer[int]
    max_deliveries: int
    def __init__(self, worker: _Optional[int] = ..., generation: _Optional[int] = ..., ack_wait_ms: _Optional[int] = ..., offsets: _Optional[_Iterable[int]] = ..., delivery_counts: _Optional[_Iterable[int]] = ..., messages: _Optional[_Union[_values_pb2.Messages, _Mapping]] = ..., seqs: _Optional[_Iterable[int]] = ..., ticks: _Optional[_Iterable[int]] = ..., indexes: _Optional[_Iterable[int]] = ..., size_bytes: _Optional[int] = ..., suspects: _Optional[_Iterable[int]] = ..., max_deliveries: _Optional[int] = ...) -> None: ...

class Running(_message.Message):
    __slots__ = ("worker", "generation", "offset", "is_alone")
    WORKER_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    IS_ALONE_FIELD_NUMBER: _ClassVar[int]
    worker: int
    generation: int
    offset: int
    is_alone: bool
    def __init__(self, worker: _Optional[int] = ..., generation: _Optional[int] = ..., offset: _Optional[int] = ..., is_alone: bool = ...) -> None: ...

class RunningNoted(_message.Message):
    __slots__ = ("worker",)
    WORKER_FIELD_NUMBER: _ClassVar[int]
    worker: int
    def __init__(self, worker: _Optional[int] = ...) -> None: ...

class Settle(_message.Message):
    __slots__ = ("worker", "disposition", "generation", "offsets", "delay_ms", "reason", "number", "total", "is_closing", "has_crashed")
    WORKER_FIELD_NUMBER: _ClassVar[int]
    DISPOSITION_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    IS_CLOSING_FIELD_NUMBER: _ClassVar[int]
    HAS_CRASHED_FIELD_NUMBER: _ClassVar[int]
    worker: int
    disposition: Disposition
    generation: int
    offsets: _containers.RepeatedScalarFieldContainer[int]
    delay_ms: int
    reason: str
    number: int
    total: int
    is_closing: bool
    has_crashed: bool
    def __init__(self, worker: _Optional[int] = ..., disposition: _Optional[_Union[Disposition, str]] = ..., generation: _Optional[int] = ..., offsets: _Optional[_Iterable[int]] = ..., delay_ms: _Optional[int] = ..., reason: _Optional[str] = ..., number: _Optional[int] = ..., total: _Optional[int] = ..., is_closing: bool = ..., has_crashed: bool = ...) -> None: ...

class Settled(_message.Message):
    __slots__ = ("worker", "number")
    WORKER_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    worker: int
    number: int
    def __init__(self, worker: _Optional[int] = ..., number: _Optional[int] = ...) -> None: ...

class Leave(_message.Message):
    __slots__ = ("worker",)
    WORKER_FIELD_NUMBER: _ClassVar[int]
    worker: int
    def __init__(self, worker: _Optional[int] = ...) -> None: ...

class Drained(_message.Message):
    __slots__ = ("worker",)
    WORKER_FIELD_NUMBER: _ClassVar[int]
    worker: int
    def __init__(self, worker: _Optional[int] = ...) -> None: ...

class WorkerEnded(_message.Message):
    __slots__ = ("worker", "refusal")
    WORKER_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    worker: int
    refusal: _values_pb2.Refusal
    def __init__(self, worker: _Optional[int] = ..., refusal: _Optional[_Union[_values_pb2.Refusal, _Mapping]] = ...) -> None: ...
