"""A sample of each request that administers a queue, with its reply."""

from dataclasses import replace
from typing import Any

from woodpecker.streaming import requests
from woodpecker.streaming.core.values import Position, Start, StartForm, Where
from woodpecker.streaming.requests import Done, Request
from woodpecker.streaming.requests.queues import JobsRedriven, RedriveJobs

_NAMED: dict[str, Any] = {"pchannel": "p0", "vcid": 7, "name": "resize"}
_REPORT = requests.QueueReport(
    name="resize",
    ack_wait_ms=30_000,
    max_deliveries=5,
    dead_letters="resize.failed",
    is_ordered=True,
    is_committed=True,
    holds=True,
    first=1 << 40,
    end=(1 << 40) + 90,
    waiting=1,
    running=2,
    delayed=3,
    rejected=4,
    dead=5,
    workers=6,
    is_at_limit=True,
    suspects=2,
    copies=1,
    busiest_key=b"k",
)
_LOCATED = replace(
    _REPORT,
    where=Where(type="image"),
    trouble="there is no such channel",
    done=Position(9, 1, 1_000, 8, 2),
    closed=(3, 5),
)

QUEUE_EXCHANGES: tuple[tuple[Request[Any], object], ...] = (
    (
        requests.ListQueues(**_NAMED, locate=True, durable=True),
        requests.QueueReports(queues=(_REPORT, _LOCATED)),
    ),
    (
        requests.CreateQueue(
            **_NAMED, ack_wait_ms=1, max_deliveries=0, is_committed=False, offset=12
        ),
        _REPORT,
    ),
    (requests.ChangeQueue(**_NAMED, max_deliveries=0, is_committed=False), _REPORT),
    (requests.ResetQueue(**_NAMED, start=Start(form=StartForm.EARLIEST)), _LOCATED),
    (requests.RemoveQueue(**_NAMED), Done()),
    (
        RedriveJobs(
            **_NAMED,
            offsets=(0, 7),
            ids=("a", "b"),
            letters=(-1, 2),
            ticks=(3, 4),
            contents=(b"", b"c"),
            stored=(5,),
            sent_back=0,
        ),
        JobsRedriven(handled=2, missing=1, sent_back=-1),
    ),
)
