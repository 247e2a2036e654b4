"""``woodpecker bench lasting``, which turns its flags into the plan of a load or of a fleet."""

from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common.times import amount
from woodpecker.cli.dev.bench_run import Run, measure, measuring, print_progress
from woodpecker.errors import InvalidRequest

if TYPE_CHECKING:
    from woodpecker.bench.report import Report

NOT_FOR_FLEETS = {
    "keep",
    "read_seconds",
    "slice_bytes",
    "connections",
    "call",
    "own_log",
    "in_flight",
    "pause",
}

LastingLoad = Annotated[
    str,
    typer.Option(
        metavar="NAME",
        help="keyed is 60 MB/s of 8 kB on 32 partitions, and bulk is 100 MB/s of 16 kB on 8. "
        "rows floods 4 partitions with native batches of 256 rows of 3 kB, and compares every byte. "
        "commits and transactions repeat those Kafka requests as fast as possible. The fleets of "
        "small clients are ordinary, crowd, overload, deployment, restart, failover, excess and "
        "one-shot.",
    ),
]
LastingSeconds = Annotated[
    float, typer.Option(min=1, help="The duration of the load. Each fleet has its own default.")
]
FleetSettings = Annotated[
    list[str] | None,
    typer.Option(metavar="NAME=VALUE", help="Change the fleet, as in idle=500. Can be repeated."),
]
ByteRate = Annotated[
    float | None,
    typer.Option(min=0, metavar="MB/S", help="The rate to offer. 0 sends as fast as possible."),
]
RecordSize = Annotated[
    int | None, typer.Option(min=16, max=900_000, metavar="BYTES", help="The size of a record.")
]
TopicLimit = Annotated[
    int | None,
    typer.Option(
        parser=amount("_bytes", 1 << 20),
        metavar="N|10GB",
        help="Limit the topic to this size, which is at least 1MiB.",
    ),
]
ReadSeconds = Annotated[
    float,
    typer.Option(
        min=0, help="The time limit of each read after keyed, bulk or rows. 0 reads nothing."
    ),
]
Connections = Annotated[
    int | None,
    typer.Option(min=1, help="The clients that send commits or transactions. [default: 1000]"),
]
SliceBytes = Annotated[
    int | None,
    typer.Option(min=1, help="Join slices up to this size, and fail unless merging keeps up."),
]
Checkouts = Annotated[
    list[Path] | None,
    typer.Option(
        metavar="DIR",
        help="Run the server, and the clients of rows, from this source tree. Can be repeated.",
    ),
]
UpFlags = Annotated[
    list[str] | None,
    typer.Option(metavar="--FLAG=VALUE", help="Pass this to `woodpecker up`. Can be repeated."),
]
Quorum = Annotated[bool, typer.Option("--quorum", help="Run three members in mode quorum.")]
Peer = Annotated[
    bool, typer.Option("--peer", help="Also measure Apache Kafka, or for rows a plain log.")
]
Call = Annotated[
    str | None,
    typer.Option(metavar="send_many|submit", help="How rows are sent. [default: send_many]"),
]
OwnLog = Annotated[
    bool, typer.Option("--own-log", help="Give each partition of the rows a log of its own.")
]
InFlight = Annotated[
    int | None,
    typer.Option(
        parser=amount("_bytes", 1 << 20),
        metavar="N|24MiB",
        help="The size of the rows that wait for their acknowledgement. [default: 64MiB]",
    ),
]
Pause = Annotated[
    float,
    typer.Option(
        min=0, metavar="SECONDS", help="Stop the consumer for this long, and time its return."
    ),
]


@measuring
def lasting(
    run: Run,
    load: LastingLoad = "keyed",
    rate: ByteRate = None,
    size: RecordSize = None,
    partitions: Annotated[int | None, typer.Option(min=1, help="The number of partitions.")] = None,
    client: Annotated[str, typer.Option(metavar="kafka|native", help="The clients.")] = "kafka",
    seconds: LastingSeconds = 180,
    keep: TopicLimit = None,
    read_seconds: ReadSeconds = 30,
    quorum: Quorum = False,
    peer: Peer = False,
    checkout: Checkouts = None,
    up_flag: UpFlags = None,
    slice_bytes: SliceBytes = None,
    connections: Connections = None,
    fleet: FleetSettings = None,
    call: Call = None,
    own_log: OwnLog = False,
    in_flight: InFlight = None,
    pause: Pause = 0,
) -> None:
    """Measure whether a server keeps its speed under a load that lasts for minutes.

    A busy topic and a quiet one are written and followed, and then read from their start.
    The exit code is 1 if a client has errors, or if the rate drops or the archive's debt grows
    in the last third. The debt of a light load needs two minutes to level off.

    With a fleet, the exit code is 1 if a message fails, is lost, duplicated or out of order, or if
    the consumers do not recover from a kill or an excess.
    """
    from woodpecker.bench.lasting import run as bench
    from woodpecker.bench.lasting.plan import CALLS, LOADS, LastingPlan

    if run.nodes is not None:
        raise InvalidRequest("bench lasting takes --quorum instead of --nodes")
    if (usual := LOADS.get(load)) is None or fleet:
        _measure_fleet(run, list(LOADS))
        return
    if size and load == "commits":
        raise InvalidRequest("--load commits sends no records: leave out --size")
    if call is not None and not usual.call:
        raise InvalidRequest("--call needs --load rows")
    if call not in (None, *CALLS):
        raise InvalidRequest(f"--call {call!r}: choose one of {', '.join(CALLS)}")
    plan = LastingPlan(
        load=replace(
            usual,
            mb_s=usual.mb_s if rate is None else rate,
            size_bytes=size or usual.size_bytes,
            partitions=partitions or usual.partitions,
            connections=connections or usual.connections,
            call=call or usual.call,
            own_log=own_log,
            in_flight_bytes=in_flight or usual.in_flight_bytes,
        ),
        seconds=seconds,
        client="native" if usual.call and "client" not in _given(run) else client,
        keep_bytes=keep,
        slice_bytes=slice_bytes,
        read_s=0 if usual.connections else read_seconds,
        pause_s=pause,
        is_quorum=quorum,
        has_peer=peer,
        checkouts=checkout or (),
        up_flags=up_flag or (),
    )
    work = partial(bench.run, say=print_progress, plan=plan)
    _judge(measure(run, lambda target, _: work(target), bench.lines))


def _given(run: Run) -> set[str]:
    source = run.ctx.get_parameter_source
    return {name for name in run.ctx.params if getattr(source(name), "name", "") == "COMMANDLINE"}


def _judge(found: Report) -> None:
    from woodpecker.bench.report import has_failed

    if has_failed(found):
        raise typer.Exit(1)


def _measure_fleet(run: Run, other_loads: list[str]) -> None:
    """Run ``bench lasting`` with a fleet, which takes only some of that command's flags."""
    from woodpecker.bench.fleet import run as bench
    from woodpecker.bench.fleet.plan import FLEETS, NATIVE_CLIENTS, OWN_CLIENTS, FleetPlan

    flags, given = run.ctx.params, _given(run)
    if (load := flags["load"]) not in FLEETS:
        names = [*FLEETS] if "fleet" in given else [*other_loads, *FLEETS]
        flag = " with --fleet" if "fleet" in given else ""
        raise InvalidRequest(f"--load {load!r}{flag}: choose one of {', '.join(names)}")
    if "rate" in given:
        raise InvalidRequest("a fleet's rate is in messages a second: give --fleet rate=N")
    for name in sorted(given & NOT_FOR_FLEETS):
        raise InvalidRequest(f"--{name.replace('_', '-')} does not apply to a fleet: leave it out")
    programs = {"kafka": OWN_CLIENTS, "native": NATIVE_CLIENTS}
    if (client := flags["client"]) not in programs:
        raise InvalidRequest(f"--client {client!r}: choose one of {', '.join(programs)}")
    changes = [f"{name}={flags[name]}" for name in given & {"size", "partitions", "seconds"}]
    plan = FleetPlan(
        fleet=FLEETS[load].changed([*changes, *(flags["fleet"] or ())]),
        program=programs[client],
        is_quorum=flags["quorum"],
        has_peer=flags["peer"],
        checkouts=[Path(checkout) for checkout in flags["checkout"] or ()] or [None],
        up_flags=flags["up_flag"] or (),
    )
    work = partial(bench.run, say=print_progress, plan=plan)
    _judge(measure(run, lambda target, _: work(target), bench.lines))
