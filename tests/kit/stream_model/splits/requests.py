"""The requests for a partition that moves, and how the real rules answer them."""

from collections.abc import Callable
from functools import cache, partial
from typing import NamedTuple

from tests.kit.stream_model.splits.folds import fold_of, with_channels, written

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.read.start import channel_in
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.txn.participant import marker_for
from woodpecker.streaming.core.write import admission, orders
from woodpecker.streaming.core.write.kafka_admission import validate_records
from woodpecker.streaming.settings import DEFAULTS

MOVING = 2
_RECORDS = partial(kinds.Records, count=1, size_bytes=1, newest_ms=0, epoch=0, sequence=0)


class Answer(NamedTuple):
    """What the client is told, and the record that is written for it, if any."""

    text: str
    body: kinds.Body | None = None


def _batch(fold: Fold, sequence: int) -> object:
    asked = admission.Asked(
        producer="p", epoch=0, sequence=sequence, vcid=MOVING, count=1, grant_tick=0
    )
    pressure = admission.Pressure()
    return admission.judge(fold, asked, tick=fold.next_seq, pressure=pressure, settings=DEFAULTS)


REQUESTS: dict[str, Callable[[Fold], object]] = {
    "first batch": partial(_batch, sequence=0),
    "second batch": partial(_batch, sequence=1),
    "Kafka batch": lambda fold: validate_records(
        fold, MOVING, _RECORDS(producer=8), tick=fold.next_seq
    ),
    "read": lambda fold: channel_in(fold, MOVING),
    "marker": lambda fold: marker_for(fold, MOVING, 7, 1, is_commit=True),
    "broadcast": lambda fold: orders.judge_broadcast(fold, MOVING, kinds.Broadcast(id=1, floor=0)),
    "deletion": lambda fold: orders.judge_delete(fold, MOVING),
    "creation": lambda fold: orders.judge_create(
        fold, MOVING, kinds.Create(name="again"), settings=DEFAULTS
    ),
}


def answer(fold: Fold, request: str) -> Answer:
    """Return a leader's answer. It names no seq, because a split adds records."""
    try:
        verdict = REQUESTS[request](fold)
    except Refused as refused:
        return Answer(refused.refusal.kind)
    match verdict:
        case admission.Refuse(refusal=refusal):
            return Answer(refusal.kind)
        case admission.Admit(data=data):
            verdict = data
        case orders.Write(body=body):
            verdict = body
    if isinstance(verdict, kinds.Body):
        return Answer(f"written at offset {fold.first_offset(verdict, MOVING, 1)}", verdict)
    return Answer("done")


@cache
def never_split(requests: tuple[str, ...] = ()) -> bytes:
    """Return a log that began with an open Kafka transaction, and has written these requests."""
    if not requests:
        batch = kinds.TxnRecords(
            count=1, size_bytes=1, newest_ms=0, producer=7, epoch=0, number=1, transactional_id="t"
        )
        return written(with_channels(), batch, MOVING)
    log = never_split(requests[:-1])
    return written(log, answer(fold_of(log), requests[-1]).body, MOVING)
