"""``woodpecker bench``, which measures the documented figures beside the back end's own limit."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated, TypeAlias

import typer

from woodpecker.cli.common.commands import Group
from woodpecker.cli.dev.bench_run import (
    Run,
    measure,
    measuring,
    metadata_for,
    read_file,
    say,
    write_file,
)
from woodpecker.errors import InvalidRequest

app = Group(
    help="Measure a store beside the limit of its back end, in the same run.",
)

Quick: TypeAlias = Annotated[
    bool, typer.Option("--quick", help="take less than a minute; less exact")
]
Pairs: TypeAlias = Annotated[
    int | None, typer.Option(min=1, help="measurements, each of Woodpecker and of the limit")
]
EntryRates: TypeAlias = Annotated[
    list[float] | None, typer.Option(metavar="N", help="entries/s, open loop")
]
MessageRates: TypeAlias = Annotated[
    list[float] | None, typer.Option(metavar="N", help="messages/s, open loop")
]


@app.command("append")
@measuring
def append(
    run: Run,
    size: Annotated[list[int] | None, typer.Option(metavar="BYTES", help="of an entry")] = None,
    mode: Annotated[
        list[str] | None, typer.Option(metavar="many|submit", help="append_many, or submit")
    ] = None,
    in_flight: Annotated[list[int] | None, typer.Option(metavar="N", help="waiting tasks")] = None,
    rate: EntryRates = None,
    pairs: Pairs = None,
    seconds: Annotated[float | None, typer.Option(min=0.01, help="of one slice")] = None,
    background: Annotated[
        bool, typer.Option("--background", help="seal full segments meanwhile")
    ] = False,
    keep: Annotated[
        int | None,
        typer.Option(min=1, metavar="BYTES", help="seal, and trim to this size, meanwhile"),
    ] = None,
    quick: Quick = False,
) -> None:
    """Throughput and latency of one writer; with --plot also a ladder of loads, unless --rate names them."""
    from woodpecker.bench import append as bench
    from woodpecker.bench.pairs import Plan

    for name in mode or ():
        if name not in bench.MODES:
            raise InvalidRequest(f"--mode {name!r}: one of {', '.join(bench.MODES)}")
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
    size: Annotated[list[int] | None, typer.Option(metavar="BYTES", help="of an entry")] = None,
    volume: Annotated[int | None, typer.Option(metavar="BYTES", help="written, then read")] = None,
    tables: Annotated[bool, typer.Option("--tables", help="only the rows of to_arrow")] = False,
    pairs: Pairs = None,
    quick: Quick = False,
) -> None:
    """Catching up on sealed segments: as batches, payloads, entries and Arrow tables."""
    from woodpecker.bench import read as bench

    if run.nodes is not None:
        raise InvalidRequest("sealed segments of kind quorum lie in the store: leave --nodes out")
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
    count: Annotated[int | None, typer.Option(min=1, help="entries")] = None,
    quick: Quick = False,
) -> None:
    """From the acknowledgement of an entry until a following reader has it."""
    from woodpecker.bench import tail as bench

    wanted = bench.TailPlan(count=count or (500 if quick else 3000))
    measure(run, lambda target, say: bench.run(target, wanted, say))


@app.command("mixed")
@measuring
def mixed(
    run: Run,
    writers: Annotated[int, typer.Option(min=1, help="each with a log of its own")] = 4,
    tails: Annotated[int, typer.Option(min=0, help="readers that follow each log")] = 1,
    catch_ups: Annotated[int, typer.Option(min=0, help="readers of what is old")] = 1,
    rate: Annotated[float, typer.Option(min=1, help="entries/s together, open loop")] = 2000,
    size: Annotated[int, typer.Option(metavar="BYTES", help="of an entry")] = 1024,
    volume: Annotated[int | None, typer.Option(metavar="BYTES", help="to catch up on")] = None,
    pairs: Annotated[int | None, typer.Option(min=1, help="slices")] = None,
    seconds: Annotated[float | None, typer.Option(min=0.01, help="of one slice")] = None,
    quick: Quick = False,
) -> None:
    """Writers, readers that follow and readers that catch up, all at once."""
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
    volume: Annotated[int | None, typer.Option(metavar="BYTES", help="left un-sealed")] = None,
    size: Annotated[int, typer.Option(metavar="BYTES", help="of an entry")] = 16_384,
    flush_every: Annotated[int, typer.Option(help="entries to a block; 0: large blocks")] = 0,
    repeats: Annotated[int | None, typer.Option(min=1, help="writers to kill")] = None,
    quick: Quick = False,
) -> None:
    """Taking over from a writer that was killed."""
    from woodpecker.bench import reopen as bench

    wanted = bench.OpenPlan(
        repeats=repeats or (1 if quick else 3),
        volume_bytes=volume or (64 << 20 if quick else 1 << 30),
        size=size,
        in_flight=flush_every,
    )
    measure(run, lambda target, say: bench.run(target, wanted, say))


@app.command("many-logs")
@measuring
def many_logs(
    run: Run,
    count: Annotated[int | None, typer.Option(min=1, help="logs")] = None,
    idle: Annotated[float | None, typer.Option(min=0.01, help="seconds to watch them idle")] = None,
    quick: Quick = False,
) -> None:
    """Thousands of logs in one store, each with a writer: idle, and with one entry a second."""
    from woodpecker.bench import many_logs as bench

    count = count or (200 if quick else 10_000)
    wanted = bench.ManyPlan(count=count, idle_s=idle or bench.IDLE_S)
    measure(run, lambda target, say: bench.run(target, wanted, say))


@app.command("peers")
@measuring
def peers(
    run: Run,
    peer: Annotated[
        list[str] | None, typer.Option(metavar="nats|redis|...", help="default: all there are")
    ] = None,
    kafka: Annotated[
        str | None, typer.Option(metavar="HOST:PORT", help="a broker; default: start one")
    ] = None,
    pulsar: Annotated[str | None, typer.Option(metavar="HOST:PORT", help="a broker")] = None,
    size: Annotated[int, typer.Option(metavar="BYTES", help="of an entry")] = 1024,
    in_flight: Annotated[list[int] | None, typer.Option(metavar="N", help="waiting tasks")] = None,
    rate: EntryRates = None,
    pairs: Annotated[int | None, typer.Option(min=1, help="slices of each")] = None,
    seconds: Annotated[float | None, typer.Option(min=0.01, help="of one slice")] = None,
    quick: Quick = False,
) -> None:
    """Ours and other logs in turn: same payloads, same disk; what an acknowledgement means is printed."""
    from woodpecker.bench.pairs import Plan
    from woodpecker.bench.peers import run as bench

    for name in peer or ():
        if name not in bench.PEERS:
            raise InvalidRequest(f"--peer {name!r}: one of {', '.join(bench.PEERS)}")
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


Transactions = Annotated[
    bool, typer.Option("--transactions", help="measure commits instead, also on a distant bucket")
]


@app.command("kafka")
@measuring
def kafka(
    run: Run,
    size: Annotated[list[int] | None, typer.Option(metavar="BYTES", help="of a message")] = None,
    rate: MessageRates = None,
    partitions: Annotated[
        list[int] | None,
        typer.Option(min=1, metavar="N", help="send keyed messages to a consumer group instead"),
    ] = None,
    client: Annotated[
        list[str] | None,
        typer.Option(metavar="librdkafka|java", help="for the keyed load; default: both"),
    ] = None,
    bootstrap: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT", help="put the keyed load on this server; its topics stay there"
        ),
    ] = None,
    peer: Annotated[bool, typer.Option(help="also put the keyed load on a real Kafka")] = True,
    transactions: Transactions = False,
    pairs: Annotated[int | None, typer.Option(min=1, help="slices of each")] = None,
    seconds: Annotated[float | None, typer.Option(min=0.01, help="of one slice")] = None,
    quick: Quick = False,
) -> None:
    """Kafka's clients on `woodpecker up` and on a real Kafka in turn. Needs java and mvn."""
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
    size: Annotated[int, typer.Option(metavar="BYTES", help="of a message")] = 1024,
    nats: Annotated[
        bool, typer.Option(help="also measure NATS JetStream, if it is installed")
    ] = True,
    channels: Annotated[
        int, typer.Option(min=0, help="at the end, create this many channels, on 16 pchannels")
    ] = 0,
    pairs: Annotated[int | None, typer.Option(min=1, help="slices of each")] = None,
    seconds: Annotated[float | None, typer.Option(min=0.01, help="of one slice")] = None,
    quick: Quick = False,
) -> None:
    """Channels: from producer to consumer, beside the log beneath and NATS; slow consumers; signals."""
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


@app.command("console")
@measuring
def console(
    run: Run,
    people: Annotated[int, typer.Option(min=1, help="who have the overview open")] = 10,
    seconds: Annotated[float | None, typer.Option(min=0.01, help="of each part")] = None,
    quick: Quick = False,
) -> None:
    """What the console costs a service when nobody looks, and when ten people do."""
    from woodpecker.bench import console as bench

    wanted = bench.ConsolePlan(people=people, seconds=seconds or (2.0 if quick else 15.0))
    measure(run, lambda target, say: bench.run(target, wanted, say))


@app.command("targets")
@measuring
def targets(
    run: Run,
    pairs: Pairs = None,
    seconds: Annotated[float | None, typer.Option(min=0.01, help="of one slice")] = None,
    only: Annotated[
        list[str] | None, typer.Option(metavar="PART", help="measure only this part of the table")
    ] = None,
    megabytes: Annotated[
        int | None, typer.Option(min=16, help="of the backlog on a real server, for catch_up")
    ] = None,
    quick: Annotated[bool, typer.Option("--quick", help="take less time; less exact")] = False,
) -> None:
    """Measure the table of docs/performance.md: each target beside its limit or a peer."""
    from woodpecker.bench import targets as bench
    from woodpecker.bench.pairs import Plan

    pairs, seconds = pairs or (1 if quick else 3), seconds or (0.2 if quick else 0.8)
    plan = Plan(pairs=pairs, seconds=seconds, megabytes=megabytes or 0)
    measure(run, lambda target, say: bench.run(target, plan, say, only=only or ()))


@app.command("profile")
@measuring
def profile(
    run: Run, seconds: Annotated[int, typer.Option(min=1, help="of each load")] = 5
) -> None:
    """Show where clients and servers spend CPU time on small requests. Needs py-spy."""
    from woodpecker.bench import profile as bench

    measure(run, lambda target, say: bench.run(target, seconds, say))


@app.command("model")
def model(
    put_ms: Annotated[float, typer.Option(min=1, max=10_000, help="median latency of a PUT")] = 100,
    link: Annotated[
        float | None, typer.Option(min=1, metavar="MB/S", help="bandwidth; default: no limit")
    ] = None,
    size: Annotated[
        int, typer.Option(min=1024, max=4 << 20, metavar="BYTES", help="of an entry")
    ] = 16_384,
    seconds: Annotated[float, typer.Option(min=0.1, max=600, help="of virtual time")] = 20,
) -> None:
    """Write, seal, take over and read a log on the model of a distant bucket. CPU time does not count."""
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
        Path, typer.Option(metavar="FILE", help="ratios of an earlier run, made with --update")
    ],
    store: Annotated[
        str | None, typer.Option(metavar="DIR", help="where; default: a scratch directory")
    ] = None,
    update: Annotated[bool, typer.Option("--update", help="write a new baseline")] = False,
) -> None:
    """Has something become much slower? Ratios beside a baseline; exit code 1: one has fallen below half."""
    from woodpecker.bench import guard as bench
    from woodpecker.bench.report import Report, from_json, to_json
    from woodpecker.host.machine import interpreter_build, load_average

    metadata_for(ctx)
    load = load_average()
    with ExitStack() as stack:
        base = store or stack.enter_context(TemporaryDirectory(prefix="woodpecker-guard-"))
        if update:
            rows = asyncio.run(bench.baseline(base, say))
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
        scores = asyncio.run(bench.run(base, was, say))
    missing = was.keys() - scores.keys()
    if missing:
        raise InvalidRequest(f"no longer measured: {', '.join(sorted(missing))}; --update")
    verdicts = bench.judged(was, scores)
    print("\n".join(map(str, verdicts)))
    if any(verdict.is_collapse for verdict in verdicts):
        raise typer.Exit(1)
