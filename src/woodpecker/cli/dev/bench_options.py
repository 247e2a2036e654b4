"""The options of ``woodpecker bench`` that are long or that several of its commands share."""

from __future__ import annotations

from typing import Annotated

import typer

Quick = Annotated[
    bool, typer.Option("--quick", help="Finish in less than a minute, with less exact results.")
]
Pairs = Annotated[
    int | None,
    typer.Option(min=1, help="How many times to measure Woodpecker and the limit in turn."),
]
EntryRates = Annotated[
    list[float] | None,
    typer.Option(metavar="N", help="Offer this many entries per second (open loop)."),
]
MessageRates = Annotated[
    list[float] | None,
    typer.Option(metavar="N", help="Offer this many messages per second (open loop)."),
]
Transactions = Annotated[
    bool,
    typer.Option(
        "--transactions", help="Measure transaction commits instead, including on a distant bucket."
    ),
]
Modes = Annotated[
    list[str] | None,
    typer.Option(
        metavar="many|submit",
        help="How entries are written: in batches with append_many, or one by one with submit.",
    ),
]
InFlight = Annotated[
    list[int] | None,
    typer.Option(metavar="N", help="The number of tasks that append concurrently."),
]
Seconds = Annotated[
    float | None, typer.Option(min=0.01, help="The duration of one measurement, in seconds.")
]
Keep = Annotated[
    int | None,
    typer.Option(
        min=1,
        metavar="BYTES",
        help="Seal segments and trim the log to this size during the run.",
    ),
]
TotalRate = Annotated[
    float,
    typer.Option(min=1, help="The entries per second that all writers offer together (open loop)."),
]
Unsealed = Annotated[
    int | None,
    typer.Option(metavar="BYTES", help="How much unsealed data the killed writer leaves behind."),
]
Peers = Annotated[
    list[str] | None,
    typer.Option(
        metavar="nats|redis|...",
        help="The system to compare with. Can be repeated. [default: all that are installed]",
    ),
]
Rounds = Annotated[
    int | None, typer.Option(min=1, help="The number of measurements of each system.")
]
Partitions = Annotated[
    list[int] | None,
    typer.Option(
        min=1,
        metavar="N",
        help="Send keyed messages through this many partitions to a consumer group instead.",
    ),
]
KafkaClient = Annotated[
    list[str] | None,
    typer.Option(
        metavar="librdkafka|java", help="The client library for the keyed load. [default: both]"
    ),
]
Bootstrap = Annotated[
    str | None,
    typer.Option(
        metavar="HOST:PORT",
        help="Run the keyed load against this server. Its topics are not deleted afterwards.",
    ),
]
WithPeer = Annotated[bool, typer.Option(help="Also run the keyed load against Apache Kafka.")]
Parts = Annotated[
    list[str] | None,
    typer.Option(metavar="PART", help="Measure only this part of the table. Can be repeated."),
]
Link = Annotated[
    float | None,
    typer.Option(min=1, metavar="MB/S", help="The bandwidth to the bucket. [default: no limit]"),
]
GuardStore = Annotated[
    str | None,
    typer.Option(metavar="DIR", help="The directory to run in. [default: a temporary directory]"),
]
