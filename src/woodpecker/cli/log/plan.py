"""``woodpecker plan``, which estimates what a log would need and cost in each mode."""

from dataclasses import asdict
from typing import Annotated, Any

import typer

from woodpecker.base.amounts import bytes_in, unknown_size_unit
from woodpecker.cli.common.output import bytes_text, print_json, print_table, warn
from woodpecker.cli.common.prices import GetPrice, PutPrice
from woodpecker.cli.common.session import Session
from woodpecker.cli.common.times import amount, whole_milliseconds
from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.costs import RequestPrices
from woodpecker.log.rules.options import BOUNDS
from woodpecker.streaming.core.cluster.planning import (
    USUAL_ZONES,
    Forecast,
    Prices,
    Speeds,
    Workload,
    forecast,
)

LINGERS_MS = (0, 50, 250, 1000)
PRICES, SPEEDS = Prices(), Speeds()

Lingers = Annotated[
    list[int] | None,
    typer.Option(
        parser=whole_milliseconds,
        metavar="N",
        help="Estimate mode object with this wait for fuller blocks. Can be repeated.",
    ),
]
CostLimits = Annotated[
    list[int] | None,
    typer.Option(
        metavar="N",
        help="Estimate mode object with this monthly limit on the cost of PUTs, in dollars. "
        "Can be repeated.",
    ),
]
StoragePrice = Annotated[
    float, typer.Option(min=0, help="Dollars per GiB and month in the bucket.")
]
DiskPrice = Annotated[float, typer.Option(min=0, help="Dollars per GiB and month on a disk.")]
Zones = Annotated[
    int | None,
    typer.Option(
        min=1,
        max=100,
        metavar="N",
        help="Include the traffic of clients, with servers and clients spread over this many zones. "
        "The default with --consumer-groups is 3.",
    ),
]
ConsumerGroups = Annotated[
    int | None,
    typer.Option(
        min=0,
        max=1_000_000,
        metavar="N",
        help="Include the traffic of clients, with this many groups that each read everything. "
        "The default with --zones is 1.",
    ),
]
QuorumRate = Annotated[
    str | None,
    typer.Option(
        metavar="SIZE/s",
        help="Also estimate a mixture, in which this part of --rate goes to topics in mode quorum.",
    ),
]
NodePrice = Annotated[float, typer.Option(min=0, help="Dollars per LogStore node and month.")]
TransferPrice = Annotated[float, typer.Option(min=0, help="Dollars per GiB sent between zones.")]


def parse_size(text: str, flag: str) -> float:
    """``20MB/s``, ``1KiB``, ``100``: bytes. Raises: InvalidRequest."""
    if unit := unknown_size_unit(text.removesuffix("/s")):
        raise InvalidRequest(
            f"{flag} {text!r}: the unit {unit!r} is not supported; give bytes, not bits, "
            "in B, kB, MB, GB, TB, KiB, MiB, GiB or TiB, as in 20MB/s or 1KiB"
        )
    size = bytes_in(text.removesuffix("/s"))
    if not size:
        raise InvalidRequest(f"{flag} {text!r}: must be a size above 0, as in 20MB/s or 1KiB")
    if text.endswith("/s") and not flag.endswith("rate"):
        warn(f"{flag} takes a size, not a rate: {text!r} is read as {text.removesuffix('/s')}")
    return size


def _milliseconds(low: float, text: str) -> Any:  # noqa: ANN401  typer's option
    return typer.Option(parser=amount("_ms", low, 3_600_000, whole=False), metavar="MS", help=text)


def plan(
    ctx: typer.Context,
    rate: Annotated[
        str, typer.Option(metavar="SIZE/s", help="The payload written per second, such as 20MB/s.")
    ],
    entry: Annotated[str, typer.Option(metavar="SIZE", help="The size of an entry.")] = "1KiB",
    days: Annotated[float, typer.Option(min=0, help="How many days entries are kept.")] = 7.0,
    linger_ms: Lingers = None,
    max_cost_per_month: CostLimits = None,
    put_price: PutPrice = PRICES.requests.puts,
    get_price: GetPrice = PRICES.requests.gets,
    storage_price: StoragePrice = PRICES.storage,
    disk_price: DiskPrice = PRICES.disk,
    node_price: NodePrice = PRICES.node,
    transfer_price: TransferPrice = PRICES.transfer,
    put_ms: Annotated[
        float, _milliseconds(0.01, "The median latency of a small PUT.")
    ] = SPEEDS.put_ms,
    put_p99_ms: Annotated[
        float, _milliseconds(0.01, "The p99 latency of a PUT.")
    ] = SPEEDS.put_p99_ms,
    sync_ms: Annotated[
        float, _milliseconds(0.001, "The time that a disk takes to sync.")
    ] = SPEEDS.sync_ms,
    rtt_ms: Annotated[float, _milliseconds(0, "The round-trip time to a node.")] = SPEEDS.rtt_ms,
    zones: Zones = None,
    consumer_groups: ConsumerGroups = None,
    quorum_rate: QuorumRate = None,
) -> None:
    """Estimate the latency and monthly cost of a log in each mode.

    The figures are calculated from the options. Nothing is measured.
    """
    _check("linger_ms", linger_ms)
    _check("max_cost_per_month", max_cost_per_month)
    bytes_s = parse_size(rate, "--rate")
    found = forecast(
        Workload(
            bytes_s=bytes_s,
            quorum_bytes_s=_part_of(bytes_s, quorum_rate),
            entry_bytes=parse_size(entry, "--entry"),
            days=days,
            zones=zones or USUAL_ZONES,
            consumer_groups=1 if zones and consumer_groups is None else consumer_groups,
        ),
        linger_ms or (() if max_cost_per_month else LINGERS_MS),
        max_cost_per_month or (),
        Prices(
            requests=RequestPrices(puts=put_price, gets=get_price),
            storage=storage_price,
            disk=disk_price,
            node=node_price,
            transfer=transfer_price,
        ),
        Speeds(put_ms=put_ms, put_p99_ms=put_p99_ms, sync_ms=sync_ms, rtt_ms=rtt_ms),
    )
    session: Session = ctx.obj
    if session.is_json:
        print_json([asdict(estimate) | {"total_usd": estimate.total_usd} for estimate in found])
    else:
        _print(found)


def _part_of(bytes_s: float, quorum_rate: str | None) -> float:
    part = 0.0 if quorum_rate is None else parse_size(quorum_rate, "--quorum-rate")
    if part >= bytes_s:
        raise InvalidRequest(
            f"--quorum-rate {quorum_rate} is a part of --rate: give less than that"
        )
    return part


def _print(found: list[Forecast]) -> None:
    head = ("mode", "p50 ms", "p99 ms", "block", "PUT/s", "requests $", "storage $", "machines $")
    rows = [
        (
            estimate.mode, f"{estimate.p50_ms:,.1f}", f"{estimate.p99_ms:,.1f}",
            bytes_text(estimate.block_bytes), f"{estimate.puts_s:,.2f}",
            f"{estimate.requests_usd:,.0f}", f"{estimate.storage_usd:,.0f}",
            f"{estimate.machines_usd:,.0f}", f"{estimate.total_usd:,.0f}", estimate.note,
        )
        for estimate in found
    ]  # fmt: skip
    print_table((*head, "month $", ""), rows)
    producers_usd, consumers_usd = found[0].producers_usd, found[0].consumers_usd
    if producers_usd:
        typer.echo(
            f"\nEach total includes traffic between zones: ${producers_usd:,.0f} for producers "
            f"and ${consumers_usd:,.0f} for consumers."
        )
    if consumers_usd:
        typer.echo("Kafka's consumer groups avoid theirs with client.rack, if members have --zone.")


def _check(option: str, values: list[int] | None) -> None:
    bound = BOUNDS[option]
    for value in values or ():
        if not bound.low <= value <= bound.high:
            flag = f"--{option.replace('_', '-')}"
            raise InvalidRequest(f"{flag} {value}: must be within {bound.low} .. {bound.high}")


def add_to(app: typer.Typer) -> None:
    """Register the command."""
    app.command("plan")(plan)
