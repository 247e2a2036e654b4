"""``woodpecker bench``, which measures the documented figures beside the back end's own limit."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from woodpecker.cli.common.commands import CommandGroup
from woodpecker.cli.dev.bench_lasting import lasting
from woodpecker.cli.dev.bench_run import (
    Run,
    draw,
    measure,
    measuring,
    metadata_for,
    print_progress,
    read_file,
    say,
    write_file,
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


@app.command("read")
@measuring
def read(
    run: Run,
    size: Annotated[
        list[int] | None, typer.Option(metavar="BYTES", help="The size of an entry.")
    ] = None,
    volume: Annotated[
        int | None, typer.Option(metavar="BYTES", help="How much data to write and then read.")
    ] = None,
    tables: Annotated[bool, typer.Option("--tables", help="Measure only to_arrow.")] = False,
    pairs: Pairs = None,
    quick: Quick = False,
) -> None:
    """Measure how fast sealed segments are read, in each form that readers get."""
    from woodpecker.bench import read as bench

    if run.nodes is not None:
        raise InvalidRequest(
            "sealed segments are read from the store, also in mode quorum: leave --nodes out"
        )
    wanted = bench.ReadPlan(
        pairs=pairs or (2 if quick else 7),
        volume_bytes=volume or (64 << 20 if quick else 512 << 20),
        sizes=size or (() if tables else bench.SIZES),
        tables=tables or not size,
    )
    measure(run, lambda target, say: bench.run(target, wanted, say))


@app.command("tail")
@measuring
def tail(
    run: Run,
    count: Annotated[int | None, typer.Option(min=1, help="The number of entries.")] = None,
    quick: Quick = False,
) -> None:
    """Measure how soon an acknowledged entry reaches a reader that follows the log."""
    from woodpecker.bench import tail as bench

    wanted = bench.TailPlan(count=count or (500 if quick else 3000))
    measure(run, lambda target, say: bench.run(target, wanted, say))


@app.command("mixed")
@measuring
def mixed(
    run: Run,
    writers: Annotated[
        int, typer.Option(min=1, help="The number of writers, each with its own log.")
    ] = 4,
    tails: Annotated[
        int, typer.Option(min=0, help="The number of readers that follow each log.")
    ] = 1,
    catch_ups: Annotated[
        int, typer.Option(min=0, help="The number of readers that read a backlog.")
    ] = 1,
    rate: TotalRate = 2000,
    size: Annotated[int, typer.Option(metavar="BYTES", help="The size of an entry.")] = 1024,
    volume: Annotated[
        int | None, typer.Option(metavar="BYTES", help="The size of the backlog.")
    ] = None,
    pairs: Annotated[int | None, typer.Option(min=1, help="The number of measurements.")] = None,
    seconds: Seconds = None,
    quick: Quick = False,
) -> None:
    """Measure writers, following readers and backlog readers at the same time."""
    from woodpecker.bench import mixed as bench
    from woodpecker.bench.pairs import Plan

    wanted = bench.MixedPlan(
        plan=Plan(pairs=pairs or (3 if quick else 10), seconds=seconds or (0.3 if quick else 1.0)),
        writers=writers,
        tails=tails,
        catch_ups=catch_ups,
        rate=rate,
        size=size,
        volume_bytes=volume or (64 << 20 if quick else 256 << 20),
    )
    measure(run, lambda target, say: bench.run(target, wanted, say))


@app.command("open")
@measuring
def open_(
    run: Run,
    volume: Unsealed = None,
    size: Annotated[int, typer.Option(metavar="BYTES", help="The size of an entry.")] = 16_384,
    flush_every: Annotated[
        int, typer.Option(help="The number of entries per block. 0 writes large blocks.")
    ] = 0,
    repeats: Annotated[
        int | None, typer.Option(min=1, help="The number of writers to kill.")
    ] = None,
    quick: Quick = False,
) -> None:
    """Measure how long it takes to take a log over from a killed writer."""
    from woodpecker.bench import reopen as bench

    wanted = bench.OpenPlan(
        repeats=repeats or (1 if quick else 3),
        volume_bytes=volume or (64 << 20 if quick else 1 << 30),
        size=size,
        in_flight=flush_every,
    )
    measure(run, lambda target, say: bench.run(target, wanted, say))


@app.command("backup")
@measuring
def backup(
    run: Run,
    volume: Annotated[
        int | None,
        typer.Option(min=1 << 20, metavar="BYTES", help="The size of the store. [default: 2 GB]"),
    ] = None,
    quick: Quick = False,
) -> None:
    """Measure a full and an incremental backup and a restore, beside a plain copy."""
    from woodpecker.bench import backup as bench

    volume_bytes = volume or (100_000_000 if quick else 2_000_000_000)
    measure(run, lambda target, say: bench.run(target, volume_bytes, say))


@app.command("many-logs")
@measuring
def many_logs(
    run: Run,
    count: Annotated[int | None, typer.Option(min=1, help="The number of logs.")] = None,
    idle: Annotated[
        float | None, typer.Option(min=0.01, help="How many seconds to measure the idle logs.")
    ] = None,
    quick: Quick = False,
) -> None:
    """Measure thousands of open logs, both idle and with one entry per second each."""
    from woodpecker.bench import many_logs as bench

    count = count or (200 if quick else 10_000)
    wanted = bench.ManyPlan(count=count, idle_s=idle or bench.IDLE_S)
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


@app.command("peers")
@measuring
def peers(
    run: Run,
    peer: Peers = None,
    kafka: Annotated[
        str | None,
        typer.Option(metavar="HOST:PORT", help="Use this Kafka broker. [default: start one]"),
    ] = None,
    pulsar: Annotated[
        str | None,
        typer.Option(metavar="HOST:PORT", help="Use this Pulsar broker. [default: start one]"),
    ] = None,
    size: Annotated[int, typer.Option(metavar="BYTES", help="The size of an entry.")] = 1024,
    in_flight: Annotated[
        list[int] | None,
        typer.Option(metavar="N", help="The number of tasks that append concurrently."),
    ] = None,
    rate: EntryRates = None,
    pairs: Rounds = None,
    seconds: Seconds = None,
    quick: Quick = False,
) -> None:
    """Compare Woodpecker with other log systems on the same payloads and disk.

    The report also says what an acknowledgement guarantees in each system.
    """
    from woodpecker.bench.pairs import Plan
    from woodpecker.bench.peers import run as bench

    for name in peer or ():
        if name not in bench.PEERS:
            raise InvalidRequest(f"--peer {name!r}: choose one of {', '.join(bench.PEERS)}")
    wanted = bench.PeersPlan(
        plan=Plan(pairs=pairs or (3 if quick else 7), seconds=seconds or (0.3 if quick else 0.7)),
        peers=peer or tuple(bench.PEERS),
        size=size,
        in_flight=in_flight or (1, 64),
        rates=rate or (),
        warm_up_s=0.3 if quick else 2.0,
        kafka=kafka,
        pulsar=pulsar,
    )
    measure(run, lambda target, say: bench.run(target, wanted, say))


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


@app.command("plot")
def plot(
    results: Annotated[Path, typer.Argument(help="A file that --json has written.")],
    image: Annotated[Path, typer.Argument(help="The SVG file to write.")],
) -> None:
    """Draw the plot of an earlier run."""
    from woodpecker.bench.report import from_json

    draw(from_json(read_file(results), where=str(results)), image)


@app.command("console")
@measuring
def console(
    run: Run,
    people: Annotated[
        int, typer.Option(min=1, help="The number of people who have the overview open.")
    ] = 10,
    seconds: Annotated[
        float | None, typer.Option(min=0.01, help="The duration of each part, in seconds.")
    ] = None,
    quick: Quick = False,
) -> None:
    """Measure the load that the console puts on a service, with and without viewers."""
    from woodpecker.bench import console as bench

    wanted = bench.ConsolePlan(people=people, seconds=seconds or (2.0 if quick else 15.0))
    measure(run, lambda target, say: bench.run(target, wanted, say))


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
        int | None, typer.Option(min=16, help="The backlog for the parts catch_up and rebalance.")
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


@app.command("profile")
@measuring
def profile(
    run: Run,
    seconds: Annotated[int, typer.Option(min=1, help="The duration of each load, in seconds.")] = 5,
) -> None:
    """Show where clients and servers spend CPU time on small requests.

    This needs py-spy.
    """
    from woodpecker.bench import profile as bench

    measure(run, lambda target, say: bench.run(target, seconds, say))


@app.command("model")
def model(
    put_ms: Annotated[
        float, typer.Option(min=1, max=10_000, help="The median latency of a PUT.")
    ] = 100,
    link: Link = None,
    size: Annotated[
        int, typer.Option(min=1024, max=4 << 20, metavar="BYTES", help="The size of an entry.")
    ] = 16_384,
    seconds: Annotated[
        float, typer.Option(min=0.1, max=600, help="The duration in virtual time, in seconds.")
    ] = 20,
) -> None:
    """Write, seal, take over and read a log on a simulated distant bucket.

    The simulation runs on virtual time, so CPU time does not affect the results.
    """
    from woodpecker.bench.distant.distance import Distance
    from woodpecker.bench.distant.flood import life_of_a_log
    from woodpecker.bench.distant.model import run_model

    work = partial(life_of_a_log, seconds=seconds, entry_bytes=size)
    life = run_model(work, Distance(put_ms=put_ms), link_mb_s=link)
    sealed = f"{life.sealed_mb_s:,.0f} MB/s" if life.sealed_mb_s else "needs more --seconds"
    print(f"model of a bucket whose PUTs take {put_ms:g} ms; these are not figures of this machine")
    print(f"writing   {life.written_mb_s:,.0f} MB/s, {life.puts_per_gib:,.0f} PUTs per GiB")
    print(f"sealing   {sealed}")
    print(f"takeover  {life.takeover_s:.1f} s")
    print(f"reading   {life.read_mb_s:,.0f} MB/s")


@app.command("guard")
def guard(
    ctx: typer.Context,
    baseline: Annotated[
        Path, typer.Option(metavar="FILE", help="The results of an earlier run with --update.")
    ],
    store: GuardStore = None,
    update: Annotated[bool, typer.Option("--update", help="Write a new baseline.")] = False,
) -> None:
    """Compare performance with a baseline, to detect large regressions.

    The exit code is 1 if a result has fallen below half of its baseline.
    """
    from woodpecker.base.host.machine import interpreter_build, load_average
    from woodpecker.bench import guard as bench
    from woodpecker.bench.report import Report, from_json, to_json
    from woodpecker.bench.stopping import run_benchmark

    metadata_for(ctx)
    load = load_average()
    if update:
        rows = run_benchmark(bench.below(store, lambda base: bench.baseline(base, say)))
        report = Report(
            command="guard",
            store="scratch",
            rows=rows,
            load_average=load,
            build=interpreter_build(),
            loop="asyncio",
        )
        write_file(baseline, to_json(report) + "\n")
        return
    was = bench.ratios(from_json(read_file(baseline), where=str(baseline)).rows)
    scores = run_benchmark(bench.below(store, lambda base: bench.run(base, was, say)))
    missing = was.keys() - scores.keys()
    if missing:
        raise InvalidRequest(
            "these results of the baseline are no longer measured: "
            f"{', '.join(sorted(missing))}; run with --update"
        )
    verdicts = bench.judged(was, scores)
    print("\n".join(map(str, verdicts)))
    if any(verdict.is_collapse for verdict in verdicts):
        raise typer.Exit(1)
