"""``woodpecker bench``, which measures the documented figures beside the back end's own limit."""

from functools import partial
from typing import Annotated

import typer

from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.dev.bench_lasting import lasting
from woodpecker.cli.dev.bench_run import (
    Run,
    measure,
    measuring,
    print_progress,
)
from woodpecker.errors import InvalidRequest

app = CommandGroup(
    help="Run benchmarks.\n\nEach one measures Woodpecker and, in the same run, the limit "
    "of the disk or bucket below it.",
)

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


@app.command("append")
@measuring
def append(
    run: Run,
    size: Annotated[
        list[int] | None, typer.Option(metavar="BYTES", help="The size of an entry.")
    ] = None,
    mode: Modes = None,
    in_flight: InFlight = None,
    rate: EntryRates = None,
    pairs: Pairs = None,
    seconds: Seconds = None,
    background: Annotated[
        bool, typer.Option("--background", help="Seal full segments during the run.")
    ] = False,
    keep: Keep = None,
    quick: Quick = False,
) -> None:
    """Measure the throughput and latency of one writer.

    With --plot, it also measures a series of increasing loads, or those given with --rate.
    """
    from woodpecker.bench import append as bench
    from woodpecker.bench.pairs import Plan

    for name in mode or ():
        if name not in bench.MODES:
            raise InvalidRequest(f"--mode {name!r}: choose one of {', '.join(bench.MODES)}")
    only = bool(size or mode or in_flight or rate or run.plot)  # what was asked for, nothing else
    sizes = bench.SIZES if run.nodes is None else bench.QUORUM_SIZES
    plan = Plan(pairs=pairs or (3 if quick else 10), seconds=seconds or (0.3 if quick else 0.7))
    wanted = bench.AppendPlan(
        plan=plan,
        sizes=size or (sizes if mode or not only else ()),
        modes=mode or tuple(bench.MODES),
        in_flight=in_flight or (() if only else bench.IN_FLIGHT),
        rates=rate or (() if only else (5_000.0,)),
        is_ladder=run.plot is not None and not rate,
        background=background or keep is not None,
        keep_bytes=keep,
    )
    measure(run, lambda target, say: bench.run(target, wanted, say))


@app.command("overview")
@measuring
def overview(
    run: Run,
    pairs: Rounds = None,
    seconds: Seconds = None,
    only: Parts = None,
    quick: Quick = False,
) -> None:
    """Measure one log on a disk, on MinIO and on a distant bucket, beside Kafka and Pulsar.

    It starts all servers itself, and prints a Markdown table that includes each store's own limit.
    With --seconds 60, the rates are lasting ones instead of bursts, and it takes 15 minutes.
    This needs java, mvn and minio, and up to 40 GB of free space.
    """
    from woodpecker.bench import overview as bench
    from woodpecker.bench.pairs import Plan
    from woodpecker.bench.report import has_failed

    seconds = seconds or (0.3 if quick else 1.5)
    plan = Plan(pairs=pairs or (1 if quick or seconds >= bench.LASTING_S else 5), seconds=seconds)
    work = partial(bench.run, plan=plan, java_warm_up_s=0.5 if quick else 20.0, only=only or ())
    if has_failed(measure(run, lambda target, _: work(target, print_progress), bench.lines)):
        raise typer.Exit(1)


@app.command("kafka")
@measuring
def kafka(
    run: Run,
    size: Annotated[
        list[int] | None, typer.Option(metavar="BYTES", help="The size of a message.")
    ] = None,
    rate: MessageRates = None,
    partitions: Partitions = None,
    client: KafkaClient = None,
    bootstrap: Bootstrap = None,
    peer: WithPeer = True,
    transactions: Transactions = False,
    pairs: Rounds = None,
    seconds: Seconds = None,
    quick: Quick = False,
) -> None:
    """Compare Woodpecker with Apache Kafka, using Kafka's clients.

    This needs java and mvn.
    """
    from woodpecker.bench import kafka as bench
    from woodpecker.bench import transactions as commits
    from woodpecker.bench.keyed import run as keyed
    from woodpecker.bench.pairs import Plan

    plan = Plan(pairs=pairs or (1 if quick else 5), seconds=seconds or (0.5 if quick else 2.0))
    if transactions:
        if size or rate or partitions or client or bootstrap is not None or not peer:
            raise InvalidRequest("--transactions takes only --pairs, --seconds and --quick")
        measure(run, partial(commits.run, plan=plan, warm_up_s=1.0 if quick else 20.0))
        return
    if partitions:
        loads = keyed.KeyedPlan(
            plan=plan,
            loads=dict.fromkeys(partitions, rate or (500.0,)),
            clients=client or keyed.CLIENTS,
            sizes=size or (1024,),
            warm_up_s=1.0 if quick else 3.0,
            peer_warm_up_s=3.0 if quick else 20.0,
            has_peer=peer,
            bootstrap=bootstrap,
        )
        measure(run, lambda target, say: keyed.run(target, loads, say))
        return
    if client or bootstrap is not None or not peer:
        raise InvalidRequest(
            "--client, --bootstrap and --no-peer apply to the keyed load: add --partitions N"
        )
    wanted = bench.KafkaPlan(
        plan=plan,
        sizes=size or ((1024,) if quick else (100, 1024, 10_240)),
        rates=rate or (1000,),
        warm_up_s=0.5 if quick else 2.0,
    )
    measure(run, lambda target, say: bench.run(target, wanted, say))


@app.command("stream")
@measuring
def stream(
    run: Run,
    rate: MessageRates = None,
    size: Annotated[int, typer.Option(metavar="BYTES", help="The size of a message.")] = 1024,
    nats: Annotated[
        bool, typer.Option(help="Also measure NATS JetStream, if it is installed.")
    ] = True,
    channels: Annotated[
        int, typer.Option(min=0, help="At the end, create this many channels on 16 pchannels.")
    ] = 0,
    pairs: Rounds = None,
    seconds: Seconds = None,
    quick: Quick = False,
) -> None:
    """Measure channels from producer to consumer, compared with a plain log and NATS.

    It also measures slow consumers and tick signals.
    """
    from woodpecker.bench import stream as bench
    from woodpecker.bench.pairs import Plan

    wanted = bench.StreamPlan(
        plan=Plan(pairs=pairs or (2 if quick else 5), seconds=seconds or (0.5 if quick else 2.0)),
        rates=rate or bench.RATES,
        size=size,
        nats=nats,
        signals_s=2.0 if quick else 10.0,
        channels=channels,
    )
    measure(run, lambda target, say: bench.run(target, wanted, say))


app.command("lasting")(lasting)


@app.command("targets")
@measuring
def targets(
    run: Run,
    pairs: Pairs = None,
    seconds: Annotated[
        float | None, typer.Option(min=0.01, help="The duration of one measurement, in seconds.")
    ] = None,
    only: Parts = None,
    megabytes: Annotated[
        int | None, typer.Option(min=16, help="The backlog for the part catch_up.")
    ] = None,
    quick: Annotated[
        bool, typer.Option("--quick", help="Finish sooner, with less exact results.")
    ] = False,
) -> None:
    """Measure single features against their targets, as `woodpecker docs benchmarks` describes."""
    from woodpecker.bench import targets as bench
    from woodpecker.bench.pairs import Plan

    pairs, seconds = pairs or (1 if quick else 3), seconds or (0.2 if quick else 0.8)
    plan = Plan(pairs=pairs, seconds=seconds, megabytes=megabytes or 0)
    measure(run, lambda target, say: bench.run(target, plan, say, only=only or ()))
