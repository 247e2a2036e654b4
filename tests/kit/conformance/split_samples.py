"""The requests that split logs, with their replies, for the suite of transports."""

from typing import Any

from woodpecker.streaming.core.cluster.load_reports import HotPartition
from woodpecker.streaming.requests import Done, Request
from woodpecker.streaming.requests.splits import (
    Portion,
    ProcessShare,
    Rebalance,
    RebalancePlan,
    RebalanceStep,
    SplitLog,
)

HOT = HotPartition(channel="orders", partition=7, node="n1", bytes_s=9)
_PLAN = RebalancePlan(
    steps=[RebalanceStep(pchannel="p0", source="n1", target="n2", partitions=2, slots=[0, 250])],
    processes=[
        ProcessShare(
            node="n1",
            before=4,
            after=2,
            before_bytes_s=12,
            after_bytes_s=9,
            before_request_us=700,
            after_request_us=500,
        )
    ],
    added_per_month=0.0,
    hot_partitions=[HOT],
    needs_more_logs=True,
    guessed=["p0"],
)
SPLIT_EXCHANGES: tuple[tuple[Request[Any], object], ...] = (
    (SplitLog(pchannel="p0", term=3, portions=[Portion(node="n2", slots=[0, 250])]), Done()),
    (Rebalance(dry_run=True, more_logs=True), _PLAN),
    (Rebalance(), RebalancePlan(steps=[], processes=[])),
)
