"""A sample of every frame and request of shared subscriptions, for the suite of transports."""

from typing import Any

from woodpecker.streaming import frames, work_frames
from woodpecker.streaming.core.queues.records import Disposition
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.values import ANYTHING, Start, StartForm, Where
from woodpecker.streaming.requests import Request

WORK_UP: tuple[work_frames.WorkUp, ...] = (
    work_frames.WorkHello(pchannel="p0", term=3, incarnation="f" * 32, client="c"),
    work_frames.Join(worker=1, vcid=2, name="resize"),
    work_frames.Join(worker=2, vcid=2, name="resize", generation=1 << 50, held=[0, 7]),
    work_frames.Demand(worker=1, total=0),
    *(
        work_frames.Settle(
            worker=1,
            disposition=one,
            generation=5,
            offsets=[3, 0],
            delay_ms=9,
            reason="r",
            number=4,
            total=8,
            is_closing=True,
            has_crashed=True,
        )
        for one in Disposition
    ),
    work_frames.Join(worker=3, vcid=2, name="resize", reports_running=True),
    work_frames.Running(worker=3, generation=5, offset=7, is_alone=True),
    work_frames.Leave(worker=1),
    frames.Close(),
)
WORK_DOWN: tuple[work_frames.WorkDown, ...] = (
    work_frames.WorkReady(term=3),
    work_frames.Joined(worker=1, generation=5, ack_wait_ms=30_000, created_tick=7),
    work_frames.Jobs(
        worker=1,
        generation=5,
        ack_wait_ms=30_000,
        offsets=[0, 9],
        delivery_counts=[3, 1],
        messages=frames.Messages(payloads=[b"a", b""], keys=[b"", b"k"]),
        seqs=[4, 20],
        ticks=[1 << 50, 1 << 51],
        indexes=[0, 2],
        size_bytes=130,
        suspects=[0],
        max_deliveries=3,
    ),
    work_frames.RunningNoted(worker=3),
    work_frames.Drained(worker=3),
    work_frames.Settled(worker=1, number=4),
    work_frames.WorkerEnded(worker=1),
    work_frames.WorkerEnded(worker=2, refusal=Refusal(kind=ErrorCode.NOT_FOUND, message="gone")),
    frames.Moved(pchannel="p0", term=4),
    frames.Close(),
    frames.Closed(),
)
EXCHANGES: tuple[tuple[Request[Any], Any], ...] = (
    (
        work_frames.OpenShared(pchannel="p0", vcid=2, name="resize"),
        work_frames.SharedState(
            ack_wait_ms=1, max_deliveries=5, dead_letters="d", ordered=True, where=Where(key=b"k")
        ),
    ),
    # A setting of zero must not arrive as one that was left out.
    (
        work_frames.OpenShared(
            pchannel="p0",
            vcid=2,
            name="resize",
            start=Start(form=StartForm.LATEST),
            ack_wait_ms=1,
            max_deliveries=0,
            dead_letters="",
            ordered=False,
            where=ANYTHING,
        ),
        work_frames.SharedState(ack_wait_ms=1),
    ),
)
