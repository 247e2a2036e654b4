from woodpecker.streaming.v1 import values_pb2 as _values_pb2
from woodpecker.streaming.v1 import work_pb2 as _work_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Fit(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    FIT_UNSPECIFIED: _ClassVar[Fit]
    FIT_CONTINUES: _ClassVar[Fit]
    FIT_TRIMMED: _ClassVar[Fit]
    FIT_LACKS_TOMBSTONE: _ClassVar[Fit]
    FIT_CUT_OFF: _ClassVar[Fit]
    FIT_FOREIGN: _ClassVar[Fit]
FIT_UNSPECIFIED: Fit
FIT_CONTINUES: Fit
FIT_TRIMMED: Fit
FIT_LACKS_TOMBSTONE: Fit
FIT_CUT_OFF: Fit
FIT_FOREIGN: Fit

class ProduceUp(_message.Message):
    __slots__ = ("produce_hello", "attach", "batch", "keep_alive", "close", "conditional_batch", "required")
    PRODUCE_HELLO_FIELD_NUMBER: _ClassVar[int]
    ATTACH_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    KEEP_ALIVE_FIELD_NUMBER: _ClassVar[int]
    CLOSE_FIELD_NUMBER: _ClassVar[int]
    CONDITIONAL_BATCH_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_FIELD_NUMBER: _ClassVar[int]
    produce_hello: ProduceHello
    attach: Attach
    batch: Batch
    keep_alive: KeepAlive
    close: _values_pb2.Close
    conditional_batch: ConditionalBatch
    required: bool
    def __init__(self, produce_hello: _Optional[_Union[ProduceHello, _Mapping]] = ..., attach: _Optional[_Union[Attach, _Mapping]] = ..., batch: _Optional[_Union[Batch, _Mapping]] = ..., keep_alive: _Optional[_Union[KeepAlive, _Mapping]] = ..., close: _Optional[_Union[_values_pb2.Close, _Mapping]] = ..., conditional_batch: _Optional[_Union[ConditionalBatch, _Mapping]] = ..., required: bool = ...) -> None: ...

class ProduceDown(_message.Message):
    __slots__ = ("produce_ready", "attached", "ack", "batch_refused", "credit", "rate", "moved", "close", "closed", "conflict_ack", "required")
    PRODUCE_READY_FIELD_NUMBER: _ClassVar[int]
    ATTACHED_FIELD_NUMBER: _ClassVar[int]
    ACK_FIELD_NUMBER: _ClassVar[int]
    BATCH_REFUSED_FIELD_NUMBER: _ClassVar[int]
    CREDIT_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    MOVED_FIELD_NUMBER: _ClassVar[int]
    CLOSE_FIELD_NUMBER: _ClassVar[int]
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    CONFLICT_ACK_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_FIELD_NUMBER: _ClassVar[int]
    produce_ready: ProduceReady
    attached: Attached
    ack: Ack
    batch_refused: BatchRefused
    credit: Credit
    rate: Rate
    moved: Moved
    close: _values_pb2.Close
    closed: Closed
    conflict_ack: ConflictAck
    required: bool
    def __init__(self, produce_ready: _Optional[_Union[ProduceReady, _Mapping]] = ..., attached: _Optional[_Union[Attached, _Mapping]] = ..., ack: _Optional[_Union[Ack, _Mapping]] = ..., batch_refused: _Optional[_Union[BatchRefused, _Mapping]] = ..., credit: _Optional[_Union[Credit, _Mapping]] = ..., rate: _Optional[_Union[Rate, _Mapping]] = ..., moved: _Optional[_Union[Moved, _Mapping]] = ..., close: _Optional[_Union[_values_pb2.Close, _Mapping]] = ..., closed: _Optional[_Union[Closed, _Mapping]] = ..., conflict_ack: _Optional[_Union[ConflictAck, _Mapping]] = ..., required: bool = ...) -> None: ...

class ProduceHello(_message.Message):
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

class ProduceReady(_message.Message):
    __slots__ = ("credit_bytes", "rate_bytes_s", "batch_max_bytes", "message_max_bytes", "judges_conditions", "guards_keys", "knows_delays")
    CREDIT_BYTES_FIELD_NUMBER: _ClassVar[int]
    RATE_BYTES_S_FIELD_NUMBER: _ClassVar[int]
    BATCH_MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
    JUDGES_CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    GUARDS_KEYS_FIELD_NUMBER: _ClassVar[int]
    KNOWS_DELAYS_FIELD_NUMBER: _ClassVar[int]
    credit_bytes: int
    rate_bytes_s: int
    batch_max_bytes: int
    message_max_bytes: int
    judges_conditions: bool
    guards_keys: bool
    knows_delays: bool
    def __init__(self, credit_bytes: _Optional[int] = ..., rate_bytes_s: _Optional[int] = ..., batch_max_bytes: _Optional[int] = ..., message_max_bytes: _Optional[int] = ..., judges_conditions: bool = ..., guards_keys: bool = ..., knows_delays: bool = ...) -> None: ...

class Attach(_message.Message):
    __slots__ = ("session", "producer", "epoch", "vcid")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    session: int
    producer: str
    epoch: int
    vcid: int
    def __init__(self, session: _Optional[int] = ..., producer: _Optional[str] = ..., epoch: _Optional[int] = ..., vcid: _Optional[int] = ...) -> None: ...

class Attached(_message.Message):
    __slots__ = ("session", "producer", "epoch", "next_sequence", "grant_tick")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    NEXT_SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    GRANT_TICK_FIELD_NUMBER: _ClassVar[int]
    session: int
    producer: str
    epoch: int
    next_sequence: int
    grant_tick: int
    def __init__(self, session: _Optional[int] = ..., producer: _Optional[str] = ..., epoch: _Optional[int] = ..., next_sequence: _Optional[int] = ..., grant_tick: _Optional[int] = ...) -> None: ...

class Batch(_message.Message):
    __slots__ = ("session", "sequence", "vcid", "messages", "txn_number", "begin", "commit", "abort", "join", "ephemeral", "keep_alive_ms", "grant_tick", "divided_by")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    TXN_NUMBER_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    ABORT_FIELD_NUMBER: _ClassVar[int]
    JOIN_FIELD_NUMBER: _ClassVar[int]
    EPHEMERAL_FIELD_NUMBER: _ClassVar[int]
    KEEP_ALIVE_MS_FIELD_NUMBER: _ClassVar[int]
    GRANT_TICK_FIELD_NUMBER: _ClassVar[int]
    DIVIDED_BY_FIELD_NUMBER: _ClassVar[int]
    session: int
    sequence: int
    vcid: int
    messages: _values_pb2.Messages
    txn_number: int
    begin: bool
    commit: bool
    abort: bool
    join: bool
    ephemeral: bool
    keep_alive_ms: int
    grant_tick: int
    divided_by: int
    def __init__(self, session: _Optional[int] = ..., sequence: _Optional[int] = ..., vcid: _Optional[int] = ..., messages: _Optional[_Union[_values_pb2.Messages, _Mapping]] = ..., txn_number: _Optional[int] = ..., begin: bool = ..., commit: bool = ..., abort: bool = ..., join: bool = ..., ephemeral: bool = ..., keep_alive_ms: _Optional[int] = ..., grant_tick: _Optional[int] = ..., divided_by: _Optional[int] = ...) -> None: ...

class ConditionalBatch(_message.Message):
    __slots__ = ("session", "sequence", "vcid", "messages", "conditions", "grant_tick", "divided_by", "is_whole_channel", "urgent", "waited_ms", "reserve_ms")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    GRANT_TICK_FIELD_NUMBER: _ClassVar[int]
    DIVIDED_BY_FIELD_NUMBER: _ClassVar[int]
    IS_WHOLE_CHANNEL_FIELD_NUMBER: _ClassVar[int]
    URGENT_FIELD_NUMBER: _ClassVar[int]
    WAITED_MS_FIELD_NUMBER: _ClassVar[int]
    RESERVE_MS_FIELD_NUMBER: _ClassVar[int]
    session: int
    sequence: int
    vcid: int
    messages: _values_pb2.Messages
    conditions: Conditions
    grant_tick: int
    divided_by: int
    is_whole_channel: bool
    urgent: int
    waited_ms: int
    reserve_ms: int
    def __init__(self, session: _Optional[int] = ..., sequence: _Optional[int] = ..., vcid: _Optional[int] = ..., messages: _Optional[_Union[_values_pb2.Messages, _Mapping]] = ..., conditions: _Optional[_Union[Conditions, _Mapping]] = ..., grant_tick: _Optional[int] = ..., divided_by: _Optional[int] = ..., is_whole_channel: bool = ..., urgent: _Optional[int] = ..., waited_ms: _Optional[int] = ..., reserve_ms: _Optional[int] = ...) -> None: ...

class Conditions(_message.Message):
    __slots__ = ("firsts", "counts", "seqs", "indexes", "terms", "vcids", "created_ticks", "read_counts", "reads")
    FIRSTS_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    SEQS_FIELD_NUMBER: _ClassVar[int]
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    TERMS_FIELD_NUMBER: _ClassVar[int]
    VCIDS_FIELD_NUMBER: _ClassVar[int]
    CREATED_TICKS_FIELD_NUMBER: _ClassVar[int]
    READ_COUNTS_FIELD_NUMBER: _ClassVar[int]
    READS_FIELD_NUMBER: _ClassVar[int]
    firsts: _containers.RepeatedScalarFieldContainer[int]
    counts: _containers.RepeatedScalarFieldContainer[int]
    seqs: _containers.RepeatedScalarFieldContainer[int]
    indexes: _containers.RepeatedScalarFieldContainer[int]
    terms: _containers.RepeatedScalarFieldContainer[int]
    vcids: _containers.RepeatedScalarFieldContainer[int]
    created_ticks: _containers.RepeatedScalarFieldContainer[int]
    read_counts: _containers.RepeatedScalarFieldContainer[int]
    reads: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, firsts: _Optional[_Iterable[int]] = ..., counts: _Optional[_Iterable[int]] = ..., seqs: _Optional[_Iterable[int]] = ..., indexes: _Optional[_Iterable[int]] = ..., terms: _Optional[_Iterable[int]] = ..., vcids: _Optional[_Iterable[int]] = ..., created_ticks: _Optional[_Iterable[int]] = ..., read_counts: _Optional[_Iterable[int]] = ..., reads: _Optional[_Iterable[bytes]] = ...) -> None: ...

class KeepAlive(_message.Message):
    __slots__ = ("session", "txn_number")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    TXN_NUMBER_FIELD_NUMBER: _ClassVar[int]
    session: int
    txn_number: int
    def __init__(self, session: _Optional[int] = ..., txn_number: _Optional[int] = ...) -> None: ...

class Ack(_message.Message):
    __slots__ = ("session", "sequence", "seq", "tick", "count", "low")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    TICK_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    LOW_FIELD_NUMBER: _ClassVar[int]
    session: int
    sequence: int
    seq: int
    tick: int
    count: int
    low: int
    def __init__(self, session: _Optional[int] = ..., sequence: _Optional[int] = ..., seq: _Optional[int] = ..., tick: _Optional[int] = ..., count: _Optional[int] = ..., low: _Optional[int] = ...) -> None: ...

class ConflictAck(_message.Message):
    __slots__ = ("session", "sequence", "seq", "tick", "count", "low", "conflicts", "conflict_seqs", "conflict_indexes")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    TICK_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    LOW_FIELD_NUMBER: _ClassVar[int]
    CONFLICTS_FIELD_NUMBER: _ClassVar[int]
    CONFLICT_SEQS_FIELD_NUMBER: _ClassVar[int]
    CONFLICT_INDEXES_FIELD_NUMBER: _ClassVar[int]
    session: int
    sequence: int
    seq: int
    tick: int
    count: int
    low: int
    conflicts: _containers.RepeatedScalarFieldContainer[int]
    conflict_seqs: _containers.RepeatedScalarFieldContainer[int]
    conflict_indexes: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, session: _Optional[int] = ..., sequence: _Optional[int] = ..., seq: _Optional[int] = ..., tick: _Optional[int] = ..., count: _Optional[int] = ..., low: _Optional[int] = ..., conflicts: _Optional[_Iterable[int]] = ..., conflict_seqs: _Optional[_Iterable[int]] = ..., conflict_indexes: _Optional[_Iterable[int]] = ...) -> None: ...

class BatchRefused(_message.Message):
    __slots__ = ("session", "sequence", "refusal")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    session: int
    sequence: int
    refusal: _values_pb2.Refusal
    def __init__(self, session: _Optional[int] = ..., sequence: _Optional[int] = ..., refusal: _Optional[_Union[_values_pb2.Refusal, _Mapping]] = ...) -> None: ...

class Credit(_message.Message):
    __slots__ = ("size_bytes", "consumer", "window_bytes", "is_paused")
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    WINDOW_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_PAUSED_FIELD_NUMBER: _ClassVar[int]
    size_bytes: int
    consumer: int
    window_bytes: int
    is_paused: bool
    def __init__(self, size_bytes: _Optional[int] = ..., consumer: _Optional[int] = ..., window_bytes: _Optional[int] = ..., is_paused: bool = ...) -> None: ...

class Rate(_message.Message):
    __slots__ = ("rate_bytes_s",)
    RATE_BYTES_S_FIELD_NUMBER: _ClassVar[int]
    rate_bytes_s: int
    def __init__(self, rate_bytes_s: _Optional[int] = ...) -> None: ...

class Moved(_message.Message):
    __slots__ = ("pchannel", "term", "address")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    term: int
    address: str
    def __init__(self, pchannel: _Optional[str] = ..., term: _Optional[int] = ..., address: _Optional[str] = ...) -> None: ...

class Closed(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ConsumeUp(_message.Message):
    __slots__ = ("consume_hello", "subscribe", "credit", "unsubscribe", "ask_progress", "close", "required")
    CONSUME_HELLO_FIELD_NUMBER: _ClassVar[int]
    SUBSCRIBE_FIELD_NUMBER: _ClassVar[int]
    CREDIT_FIELD_NUMBER: _ClassVar[int]
    UNSUBSCRIBE_FIELD_NUMBER: _ClassVar[int]
    ASK_PROGRESS_FIELD_NUMBER: _ClassVar[int]
    CLOSE_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_FIELD_NUMBER: _ClassVar[int]
    consume_hello: ConsumeHello
    subscribe: Subscribe
    credit: Credit
    unsubscribe: Unsubscribe
    ask_progress: AskProgress
    close: _values_pb2.Close
    required: bool
    def __init__(self, consume_hello: _Optional[_Union[ConsumeHello, _Mapping]] = ..., subscribe: _Optional[_Union[Subscribe, _Mapping]] = ..., credit: _Optional[_Union[Credit, _Mapping]] = ..., unsubscribe: _Optional[_Union[Unsubscribe, _Mapping]] = ..., ask_progress: _Optional[_Union[AskProgress, _Mapping]] = ..., close: _Optional[_Union[_values_pb2.Close, _Mapping]] = ..., required: bool = ...) -> None: ...

class ConsumeDown(_message.Message):
    __slots__ = ("consume_ready", "started", "data", "progress", "consumer_ended", "consumer_refused", "moved", "close", "closed", "grown", "stored_payloads", "required")
    CONSUME_READY_FIELD_NUMBER: _ClassVar[int]
    STARTED_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_ENDED_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_REFUSED_FIELD_NUMBER: _ClassVar[int]
    MOVED_FIELD_NUMBER: _ClassVar[int]
    CLOSE_FIELD_NUMBER: _ClassVar[int]
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    GROWN_FIELD_NUMBER: _ClassVar[int]
    STORED_PAYLOADS_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_FIELD_NUMBER: _ClassVar[int]
    consume_ready: ConsumeReady
    started: Started
    data: Data
    progress: Progress
    consumer_ended: ConsumerEnded
    consumer_refused: ConsumerRefused
    moved: Moved
    close: _values_pb2.Close
    closed: Closed
    grown: Grown
    stored_payloads: bytes
    required: bool
    def __init__(self, consume_ready: _Optional[_Union[ConsumeReady, _Mapping]] = ..., started: _Optional[_Union[Started, _Mapping]] = ..., data: _Optional[_Union[Data, _Mapping]] = ..., progress: _Optional[_Union[Progress, _Mapping]] = ..., consumer_ended: _Optional[_Union[ConsumerEnded, _Mapping]] = ..., consumer_refused: _Optional[_Union[ConsumerRefused, _Mapping]] = ..., moved: _Optional[_Union[Moved, _Mapping]] = ..., close: _Optional[_Union[_values_pb2.Close, _Mapping]] = ..., closed: _Optional[_Union[Closed, _Mapping]] = ..., grown: _Optional[_Union[Grown, _Mapping]] = ..., stored_payloads: _Optional[bytes] = ..., required: bool = ...) -> None: ...

class ConsumeHello(_message.Message):
    __slots__ = ("pchannel", "term", "incarnation", "client", "splits", "instance")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    SPLITS_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    term: int
    incarnation: str
    client: str
    splits: int
    instance: str
    def __init__(self, pchannel: _Optional[str] = ..., term: _Optional[int] = ..., incarnation: _Optional[str] = ..., client: _Optional[str] = ..., splits: _Optional[int] = ..., instance: _Optional[str] = ...) -> None: ...

class ConsumeReady(_message.Message):
    __slots__ = ("term",)
    TERM_FIELD_NUMBER: _ClassVar[int]
    term: int
    def __init__(self, term: _Optional[int] = ...) -> None: ...

class Subscribe(_message.Message):
    __slots__ = ("consumer", "vcid", "start", "stop", "where", "credit_bytes", "ticks", "unpacks", "unpacks_lazily", "marks_nulls", "joins", "needs_tombstones_from", "takes_stored", "inspects", "outlasts_finish")
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    STOP_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    CREDIT_BYTES_FIELD_NUMBER: _ClassVar[int]
    TICKS_FIELD_NUMBER: _ClassVar[int]
    UNPACKS_FIELD_NUMBER: _ClassVar[int]
    UNPACKS_LAZILY_FIELD_NUMBER: _ClassVar[int]
    MARKS_NULLS_FIELD_NUMBER: _ClassVar[int]
    JOINS_FIELD_NUMBER: _ClassVar[int]
    NEEDS_TOMBSTONES_FROM_FIELD_NUMBER: _ClassVar[int]
    TAKES_STORED_FIELD_NUMBER: _ClassVar[int]
    INSPECTS_FIELD_NUMBER: _ClassVar[int]
    OUTLASTS_FINISH_FIELD_NUMBER: _ClassVar[int]
    consumer: int
    vcid: int
    start: _values_pb2.Start
    stop: _values_pb2.Stop
    where: _values_pb2.Where
    credit_bytes: int
    ticks: bool
    unpacks: bool
    unpacks_lazily: bool
    marks_nulls: bool
    joins: bool
    needs_tombstones_from: _values_pb2.Position
    takes_stored: bool
    inspects: bool
    outlasts_finish: bool
    def __init__(self, consumer: _Optional[int] = ..., vcid: _Optional[int] = ..., start: _Optional[_Union[_values_pb2.Start, _Mapping]] = ..., stop: _Optional[_Union[_values_pb2.Stop, _Mapping]] = ..., where: _Optional[_Union[_values_pb2.Where, _Mapping]] = ..., credit_bytes: _Optional[int] = ..., ticks: bool = ..., unpacks: bool = ..., unpacks_lazily: bool = ..., marks_nulls: bool = ..., joins: bool = ..., needs_tombstones_from: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., takes_stored: bool = ..., inspects: bool = ..., outlasts_finish: bool = ...) -> None: ...

class Unsubscribe(_message.Message):
    __slots__ = ("consumer",)
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    consumer: int
    def __init__(self, consumer: _Optional[int] = ...) -> None: ...

class AskProgress(_message.Message):
    __slots__ = ("consumers",)
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    consumers: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, consumers: _Optional[_Iterable[int]] = ...) -> None: ...

class Started(_message.Message):
    __slots__ = ("consumer", "position", "tail", "may_have_gap", "marks_ends", "created_tick", "cuts")
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    TAIL_FIELD_NUMBER: _ClassVar[int]
    MAY_HAVE_GAP_FIELD_NUMBER: _ClassVar[int]
    MARKS_ENDS_FIELD_NUMBER: _ClassVar[int]
    CREATED_TICK_FIELD_NUMBER: _ClassVar[int]
    CUTS_FIELD_NUMBER: _ClassVar[int]
    consumer: int
    position: _values_pb2.Position
    tail: _values_pb2.Position
    may_have_gap: bool
    marks_ends: bool
    created_tick: int
    cuts: _containers.RepeatedCompositeFieldContainer[_values_pb2.GrowthCut]
    def __init__(self, consumer: _Optional[int] = ..., position: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., tail: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., may_have_gap: bool = ..., marks_ends: bool = ..., created_tick: _Optional[int] = ..., cuts: _Optional[_Iterable[_Union[_values_pb2.GrowthCut, _Mapping]]] = ...) -> None: ...

class Grown(_message.Message):
    __slots__ = ("consumer", "cuts")
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    CUTS_FIELD_NUMBER: _ClassVar[int]
    consumer: int
    cuts: _containers.RepeatedCompositeFieldContainer[_values_pb2.GrowthCut]
    def __init__(self, consumer: _Optional[int] = ..., cuts: _Optional[_Iterable[_Union[_values_pb2.GrowthCut, _Mapping]]] = ...) -> None: ...

class Data(_message.Message):
    __slots__ = ("consumer", "seqs", "ticks", "messages", "indexes", "low", "term", "ephemeral", "cost_bytes", "packed", "offset", "more", "unpacked")
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    SEQS_FIELD_NUMBER: _ClassVar[int]
    TICKS_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    LOW_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    EPHEMERAL_FIELD_NUMBER: _ClassVar[int]
    COST_BYTES_FIELD_NUMBER: _ClassVar[int]
    PACKED_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    UNPACKED_FIELD_NUMBER: _ClassVar[int]
    consumer: int
    seqs: _containers.RepeatedScalarFieldContainer[int]
    ticks: _containers.RepeatedScalarFieldContainer[int]
    messages: _values_pb2.Messages
    indexes: _containers.RepeatedScalarFieldContainer[int]
    low: int
    term: int
    ephemeral: bool
    cost_bytes: int
    packed: bool
    offset: int
    more: bool
    unpacked: bool
    def __init__(self, consumer: _Optional[int] = ..., seqs: _Optional[_Iterable[int]] = ..., ticks: _Optional[_Iterable[int]] = ..., messages: _Optional[_Union[_values_pb2.Messages, _Mapping]] = ..., indexes: _Optional[_Iterable[int]] = ..., low: _Optional[int] = ..., term: _Optional[int] = ..., ephemeral: bool = ..., cost_bytes: _Optional[int] = ..., packed: bool = ..., offset: _Optional[int] = ..., more: bool = ..., unpacked: bool = ...) -> None: ...

class Progress(_message.Message):
    __slots__ = ("position", "tick", "proof_age_ms", "consumers", "is_finished")
    POSITION_FIELD_NUMBER: _ClassVar[int]
    TICK_FIELD_NUMBER: _ClassVar[int]
    PROOF_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    IS_FINISHED_FIELD_NUMBER: _ClassVar[int]
    position: _values_pb2.Position
    tick: int
    proof_age_ms: int
    consumers: _containers.RepeatedScalarFieldContainer[int]
    is_finished: bool
    def __init__(self, position: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., tick: _Optional[int] = ..., proof_age_ms: _Optional[int] = ..., consumers: _Optional[_Iterable[int]] = ..., is_finished: bool = ...) -> None: ...

class ConsumerEnded(_message.Message):
    __slots__ = ("consumer", "position", "is_finished")
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    IS_FINISHED_FIELD_NUMBER: _ClassVar[int]
    consumer: int
    position: _values_pb2.Position
    is_finished: bool
    def __init__(self, consumer: _Optional[int] = ..., position: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., is_finished: bool = ...) -> None: ...

class ConsumerRefused(_message.Message):
    __slots__ = ("consumer", "refusal")
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    consumer: int
    refusal: _values_pb2.Refusal
    def __init__(self, consumer: _Optional[int] = ..., refusal: _Optional[_Union[_values_pb2.Refusal, _Mapping]] = ...) -> None: ...

class WorkUp(_message.Message):
    __slots__ = ("work_hello", "join", "demand", "settle", "leave", "close", "running", "required")
    WORK_HELLO_FIELD_NUMBER: _ClassVar[int]
    JOIN_FIELD_NUMBER: _ClassVar[int]
    DEMAND_FIELD_NUMBER: _ClassVar[int]
    SETTLE_FIELD_NUMBER: _ClassVar[int]
    LEAVE_FIELD_NUMBER: _ClassVar[int]
    CLOSE_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_FIELD_NUMBER: _ClassVar[int]
    work_hello: _work_pb2.WorkHello
    join: _work_pb2.Join
    demand: _work_pb2.Demand
    settle: _work_pb2.Settle
    leave: _work_pb2.Leave
    close: _values_pb2.Close
    running: _work_pb2.Running
    required: bool
    def __init__(self, work_hello: _Optional[_Union[_work_pb2.WorkHello, _Mapping]] = ..., join: _Optional[_Union[_work_pb2.Join, _Mapping]] = ..., demand: _Optional[_Union[_work_pb2.Demand, _Mapping]] = ..., settle: _Optional[_Union[_work_pb2.Settle, _Mapping]] = ..., leave: _Optional[_Union[_work_pb2.Leave, _Mapping]] = ..., close: _Optional[_Union[_values_pb2.Close, _Mapping]] = ..., running: _Optional[_Union[_work_pb2.Running, _Mapping]] = ..., required: bool = ...) -> None: ...

class WorkDown(_message.Message):
    __slots__ = ("work_ready", "joined", "jobs", "settled", "worker_ended", "drained", "moved", "close", "closed", "running_noted", "required")
    WORK_READY_FIELD_NUMBER: _ClassVar[int]
    JOINED_FIELD_NUMBER: _ClassVar[int]
    JOBS_FIELD_NUMBER: _ClassVar[int]
    SETTLED_FIELD_NUMBER: _ClassVar[int]
    WORKER_ENDED_FIELD_NUMBER: _ClassVar[int]
    DRAINED_FIELD_NUMBER: _ClassVar[int]
    MOVED_FIELD_NUMBER: _ClassVar[int]
    CLOSE_FIELD_NUMBER: _ClassVar[int]
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    RUNNING_NOTED_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_FIELD_NUMBER: _ClassVar[int]
    work_ready: _work_pb2.WorkReady
    joined: _work_pb2.Joined
    jobs: _work_pb2.Jobs
    settled: _work_pb2.Settled
    worker_ended: _work_pb2.WorkerEnded
    drained: _work_pb2.Drained
    moved: Moved
    close: _values_pb2.Close
    closed: Closed
    running_noted: _work_pb2.RunningNoted
    required: bool
    def __init__(self, work_ready: _Optional[_Union[_work_pb2.WorkReady, _Mapping]] = ..., joined: _Optional[_Union[_work_pb2.Joined, _Mapping]] = ..., jobs: _Optional[_Union[_work_pb2.Jobs, _Mapping]] = ..., settled: _Optional[_Union[_work_pb2.Settled, _Mapping]] = ..., worker_ended: _Optional[_Union[_work_pb2.WorkerEnded, _Mapping]] = ..., drained: _Optional[_Union[_work_pb2.Drained, _Mapping]] = ..., moved: _Optional[_Union[Moved, _Mapping]] = ..., close: _Optional[_Union[_values_pb2.Close, _Mapping]] = ..., closed: _Optional[_Union[Closed, _Mapping]] = ..., running_noted: _Optional[_Union[_work_pb2.RunningNoted, _Mapping]] = ..., required: bool = ...) -> None: ...

class GetReadPointRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "with_counts", "skips_recent")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    WITH_COUNTS_FIELD_NUMBER: _ClassVar[int]
    SKIPS_RECENT_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    with_counts: bool
    skips_recent: bool
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., with_counts: bool = ..., skips_recent: bool = ...) -> None: ...

class MessageCounts(_message.Message):
    __slots__ = ("messages", "offsets", "recent")
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    RECENT_FIELD_NUMBER: _ClassVar[int]
    messages: int
    offsets: int
    recent: int
    def __init__(self, messages: _Optional[int] = ..., offsets: _Optional[int] = ..., recent: _Optional[int] = ...) -> None: ...

class ReadPoint(_message.Message):
    __slots__ = ("last_message_ms", "position", "read_bytes", "own_bytes", "stable", "stored_bytes", "archived_bytes", "created_tick", "tombstones_end", "clean_end", "erased_end", "originals", "cuts", "counts", "is_finished")
    class OriginalsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    LAST_MESSAGE_MS_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    READ_BYTES_FIELD_NUMBER: _ClassVar[int]
    OWN_BYTES_FIELD_NUMBER: _ClassVar[int]
    STABLE_FIELD_NUMBER: _ClassVar[int]
    STORED_BYTES_FIELD_NUMBER: _ClassVar[int]
    ARCHIVED_BYTES_FIELD_NUMBER: _ClassVar[int]
    CREATED_TICK_FIELD_NUMBER: _ClassVar[int]
    TOMBSTONES_END_FIELD_NUMBER: _ClassVar[int]
    CLEAN_END_FIELD_NUMBER: _ClassVar[int]
    ERASED_END_FIELD_NUMBER: _ClassVar[int]
    ORIGINALS_FIELD_NUMBER: _ClassVar[int]
    CUTS_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    IS_FINISHED_FIELD_NUMBER: _ClassVar[int]
    last_message_ms: int
    position: _values_pb2.Position
    read_bytes: int
    own_bytes: int
    stable: _values_pb2.Position
    stored_bytes: int
    archived_bytes: int
    created_tick: int
    tombstones_end: _values_pb2.Position
    clean_end: _values_pb2.Position
    erased_end: _values_pb2.Position
    originals: _containers.ScalarMap[int, int]
    cuts: _containers.RepeatedCompositeFieldContainer[_values_pb2.GrowthCut]
    counts: MessageCounts
    is_finished: bool
    def __init__(self, last_message_ms: _Optional[int] = ..., position: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., read_bytes: _Optional[int] = ..., own_bytes: _Optional[int] = ..., stable: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., stored_bytes: _Optional[int] = ..., archived_bytes: _Optional[int] = ..., created_tick: _Optional[int] = ..., tombstones_end: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., clean_end: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., erased_end: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., originals: _Optional[_Mapping[int, int]] = ..., cuts: _Optional[_Iterable[_Union[_values_pb2.GrowthCut, _Mapping]]] = ..., counts: _Optional[_Union[MessageCounts, _Mapping]] = ..., is_finished: bool = ...) -> None: ...

class GetReadPointsRequest(_message.Message):
    __slots__ = ("partitions",)
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    partitions: _containers.RepeatedCompositeFieldContainer[GetReadPointRequest]
    def __init__(self, partitions: _Optional[_Iterable[_Union[GetReadPointRequest, _Mapping]]] = ...) -> None: ...

class ReadPoints(_message.Message):
    __slots__ = ("points",)
    class PointsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: ReadPoint
        def __init__(self, key: _Optional[int] = ..., value: _Optional[_Union[ReadPoint, _Mapping]] = ...) -> None: ...
    POINTS_FIELD_NUMBER: _ClassVar[int]
    points: _containers.MessageMap[int, ReadPoint]
    def __init__(self, points: _Optional[_Mapping[int, ReadPoint]] = ...) -> None: ...

class LocateLastRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "count", "before", "before_offset")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    BEFORE_OFFSET_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    count: int
    before: _values_pb2.Position
    before_offset: int
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., count: _Optional[int] = ..., before: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., before_offset: _Optional[int] = ...) -> None: ...

class LastRange(_message.Message):
    __slots__ = ("end", "start", "start_offset", "older_tick")
    END_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    START_OFFSET_FIELD_NUMBER: _ClassVar[int]
    OLDER_TICK_FIELD_NUMBER: _ClassVar[int]
    end: _values_pb2.Position
    start: _values_pb2.Position
    start_offset: int
    older_tick: int
    def __init__(self, end: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., start: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., start_offset: _Optional[int] = ..., older_tick: _Optional[int] = ...) -> None: ...

class DescribeTransactionRequest(_message.Message):
    __slots__ = ("pchannel", "producer", "epoch", "txn_number", "vcid")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    TXN_NUMBER_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    producer: str
    epoch: int
    txn_number: int
    vcid: int
    def __init__(self, pchannel: _Optional[str] = ..., producer: _Optional[str] = ..., epoch: _Optional[int] = ..., txn_number: _Optional[int] = ..., vcid: _Optional[int] = ...) -> None: ...

class TransactionState(_message.Message):
    __slots__ = ("state", "position", "reason")
    STATE_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    state: str
    position: _values_pb2.Position
    reason: str
    def __init__(self, state: _Optional[str] = ..., position: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., reason: _Optional[str] = ...) -> None: ...

class OpenCursorRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "cursor", "start", "attach", "holder", "nonce", "where", "create", "owner", "is_inherited")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    ATTACH_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    CREATE_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    IS_INHERITED_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    cursor: str
    start: _values_pb2.Start
    attach: bool
    holder: str
    nonce: str
    where: _values_pb2.Where
    create: bool
    owner: str
    is_inherited: bool
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., cursor: _Optional[str] = ..., start: _Optional[_Union[_values_pb2.Start, _Mapping]] = ..., attach: bool = ..., holder: _Optional[str] = ..., nonce: _Optional[str] = ..., where: _Optional[_Union[_values_pb2.Where, _Mapping]] = ..., create: bool = ..., owner: _Optional[str] = ..., is_inherited: bool = ...) -> None: ...

class PositionRange(_message.Message):
    __slots__ = ("first", "last")
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    first: _values_pb2.Position
    last: _values_pb2.Position
    def __init__(self, first: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., last: _Optional[_Union[_values_pb2.Position, _Mapping]] = ...) -> None: ...

class CommitCursorRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "cursor", "generation", "done", "ranges", "reset", "can_wait")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    RESET_FIELD_NUMBER: _ClassVar[int]
    CAN_WAIT_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    cursor: str
    generation: int
    done: _values_pb2.Position
    ranges: _containers.RepeatedCompositeFieldContainer[PositionRange]
    reset: bool
    can_wait: bool
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., cursor: _Optional[str] = ..., generation: _Optional[int] = ..., done: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., ranges: _Optional[_Iterable[_Union[PositionRange, _Mapping]]] = ..., reset: bool = ..., can_wait: bool = ...) -> None: ...

class CursorState(_message.Message):
    __slots__ = ("cursor", "vcid", "generation", "holder", "done", "ranges", "where", "owner", "is_new")
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    IS_NEW_FIELD_NUMBER: _ClassVar[int]
    cursor: str
    vcid: int
    generation: int
    holder: str
    done: _values_pb2.Position
    ranges: _containers.RepeatedCompositeFieldContainer[PositionRange]
    where: _values_pb2.Where
    owner: str
    is_new: bool
    def __init__(self, cursor: _Optional[str] = ..., vcid: _Optional[int] = ..., generation: _Optional[int] = ..., holder: _Optional[str] = ..., done: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., ranges: _Optional[_Iterable[_Union[PositionRange, _Mapping]]] = ..., where: _Optional[_Union[_values_pb2.Where, _Mapping]] = ..., owner: _Optional[str] = ..., is_new: bool = ...) -> None: ...

class ListCursorsRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "removal")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    REMOVAL_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    removal: str
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., removal: _Optional[str] = ...) -> None: ...

class OtherHold(_message.Message):
    __slots__ = ("label", "position")
    LABEL_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    label: str
    position: _values_pb2.Position
    def __init__(self, label: _Optional[str] = ..., position: _Optional[_Union[_values_pb2.Position, _Mapping]] = ...) -> None: ...

class CursorList(_message.Message):
    __slots__ = ("cursors", "holds", "has_had_holds", "others")
    CURSORS_FIELD_NUMBER: _ClassVar[int]
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    HAS_HAD_HOLDS_FIELD_NUMBER: _ClassVar[int]
    OTHERS_FIELD_NUMBER: _ClassVar[int]
    cursors: _containers.RepeatedCompositeFieldContainer[CursorState]
    holds: _containers.RepeatedCompositeFieldContainer[_values_pb2.ReplicaHold]
    has_had_holds: bool
    others: _containers.RepeatedCompositeFieldContainer[OtherHold]
    def __init__(self, cursors: _Optional[_Iterable[_Union[CursorState, _Mapping]]] = ..., holds: _Optional[_Iterable[_Union[_values_pb2.ReplicaHold, _Mapping]]] = ..., has_had_holds: bool = ..., others: _Optional[_Iterable[_Union[OtherHold, _Mapping]]] = ...) -> None: ...

class DeleteCursorRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "cursor")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    cursor: str
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., cursor: _Optional[str] = ...) -> None: ...

class GetCommittedRequest(_message.Message):
    __slots__ = ("pchannel", "group")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    group: str
    def __init__(self, pchannel: _Optional[str] = ..., group: _Optional[str] = ...) -> None: ...

class CommittedOffsets(_message.Message):
    __slots__ = ("offsets", "pending")
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    PENDING_FIELD_NUMBER: _ClassVar[int]
    offsets: _containers.RepeatedCompositeFieldContainer[CommittedOffset]
    pending: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, offsets: _Optional[_Iterable[_Union[CommittedOffset, _Mapping]]] = ..., pending: _Optional[_Iterable[int]] = ...) -> None: ...

class CommittedOffset(_message.Message):
    __slots__ = ("vcid", "offset", "leader_epoch", "metadata")
    VCID_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    LEADER_EPOCH_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    vcid: int
    offset: int
    leader_epoch: int
    metadata: str
    def __init__(self, vcid: _Optional[int] = ..., offset: _Optional[int] = ..., leader_epoch: _Optional[int] = ..., metadata: _Optional[str] = ...) -> None: ...

class CheckPositionsRequest(_message.Message):
    __slots__ = ("pchannel", "vcid", "positions")
    PCHANNEL_FIELD_NUMBER: _ClassVar[int]
    VCID_FIELD_NUMBER: _ClassVar[int]
    POSITIONS_FIELD_NUMBER: _ClassVar[int]
    pchannel: str
    vcid: int
    positions: _containers.RepeatedCompositeFieldContainer[StatePosition]
    def __init__(self, pchannel: _Optional[str] = ..., vcid: _Optional[int] = ..., positions: _Optional[_Iterable[_Union[StatePosition, _Mapping]]] = ...) -> None: ...

class StatePosition(_message.Message):
    __slots__ = ("position", "origin", "tombstones_end")
    POSITION_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    TOMBSTONES_END_FIELD_NUMBER: _ClassVar[int]
    position: _values_pb2.Position
    origin: _values_pb2.PartitionId
    tombstones_end: _values_pb2.Position
    def __init__(self, position: _Optional[_Union[_values_pb2.Position, _Mapping]] = ..., origin: _Optional[_Union[_values_pb2.PartitionId, _Mapping]] = ..., tombstones_end: _Optional[_Union[_values_pb2.Position, _Mapping]] = ...) -> None: ...

class PositionVerdict(_message.Message):
    __slots__ = ("fit", "message", "earliest")
    FIT_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    EARLIEST_FIELD_NUMBER: _ClassVar[int]
    fit: Fit
    message: str
    earliest: int
    def __init__(self, fit: _Optional[_Union[Fit, str]] = ..., message: _Optional[str] = ..., earliest: _Optional[int] = ...) -> None: ...

class PositionVerdicts(_message.Message):
    __slots__ = ("verdicts",)
    VERDICTS_FIELD_NUMBER: _ClassVar[int]
    verdicts: _containers.RepeatedCompositeFieldContainer[PositionVerdict]
    def __init__(self, verdicts: _Optional[_Iterable[_Union[PositionVerdict, _Mapping]]] = ...) -> None: ...
