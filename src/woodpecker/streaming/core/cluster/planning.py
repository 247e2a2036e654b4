"""Estimates the latency and cost of a planned log in each mode, from a few constants.

The constants are measured or published values, and each can be replaced. The
estimates are for one busy log with evenly spaced entries. They include sealing, but not the requests of readers.
Costs are in dollars per 30 days.
"""

from collections.abc import Sequence
from dataclasses import field, replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.costs import LONGEST_WAIT_MS, MONTH_S, RequestPrices, block_every_ms
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.indexing import is_large
from woodpecker.log.rules.manifest import Options
from woodpecker.log.rules.rolling import max_age_ms
from woodpecker.log.rules.window import MOST_WRITING_SLOTS, REQUEST_BYTES

MIB, GIB = 1 << 20, 1 << 30
CUT_BYTES = REQUEST_BYTES  # of a block object
PART_BYTES = 8 * MIB  # one part of a sealed object's upload
SEGMENT_PUTS = (
    3  # changes of the manifest in the life of a segment: opened and closed, sealed, dropped
)
USUAL_ZONES = 3
OURS_MS = 0.3  # what an append costs between our own processes


@dataclass(frozen=True, slots=True, kw_only=True)
class Prices:
    """Prices in dollars: per million requests, per GiB-month, per node-month and per GiB moved."""

    requests: RequestPrices = field(default_factory=RequestPrices)
    storage: float = 0.023  # S3 standard
    disk: float = 0.08  # EBS gp3
    node: float = 60.0  # a machine of 2 cores and 8 GiB, a disk of 50 GiB with it
    transfer: float = 0.02  # between zones, both directions billed


@dataclass(frozen=True, slots=True, kw_only=True)
class Speeds:
    """Median and p99 latencies in milliseconds, and the speed of an upload."""

    put_ms: float = 30.0  # a small PUT to S3 standard in its own region
    put_p99_ms: float = 120.0
    put_mb_s: float = 80.0  # of one large PUT
    sync_ms: float = 0.3  # a synced write of 4 KiB
    sync_p99_ms: float = 2.0
    rtt_ms: float = 0.8  # between zones


@dataclass(frozen=True, slots=True, kw_only=True)
class Workload:
    """The bytes per second, the size of an entry, and the retention in days.

    Attributes:
        zones: The number of zones over which servers and clients are spread evenly.
        consumer_groups: How often a service's clients read each entry. It is None for a log that
            a program writes itself, which has no clients.
        quorum_bytes_s: The part of ``bytes_s`` that goes to topics in mode quorum.
    """

    bytes_s: float
    entry_bytes: float
    days: float
    zones: int = USUAL_ZONES
    consumer_groups: int | None = None
    quorum_bytes_s: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Forecast:
    """The estimate for one mode. ``note`` describes its limits.

    ``producers_usd`` and ``consumers_usd`` are for the traffic of clients that ignore zones.
    """

    mode: str
    block_bytes: float
    puts_s: float
    p50_ms: float
    p99_ms: float
    requests_usd: float
    storage_usd: float
    machines_usd: float
    producers_usd: float = 0.0
    consumers_usd: float = 0.0
    note: str = ""

    @property
    def total_usd(self) -> float:
        """The total cost per month."""
        clients_usd = self.producers_usd + self.consumers_usd
        return self.requests_usd + self.storage_usd + self.machines_usd + clients_usd


def forecast(
    load: Workload,
    lingers_ms: Sequence[int],
    budgets: Sequence[int],
    prices: Prices,
    speeds: Speeds,
) -> list[Forecast]:
    """Estimate mode file, mode object for each linger and monthly dollar budget, and mode quorum."""
    budget_waits = {f"object, ${usd} a month": _budget_wait_ms(usd) for usd in budgets}
    waits = {f"object, linger {ms} ms": float(ms) for ms in lingers_ms} | budget_waits
    modes = [
        _file(load, prices, speeds),
        *(_object(mode, wait, load, prices, speeds) for mode, wait in waits.items()),
        _quorum(load, prices, speeds),
    ]
    if load.quorum_bytes_s:
        modes += [_mixed(mode, wait, load, prices, speeds) for mode, wait in waits.items()]
    if load.consumer_groups is None:
        return modes
    usd = _crossing_usd(load.bytes_s, prices) * (1 - 1 / load.zones)
    return [
        replace(estimate, producers_usd=usd, consumers_usd=usd * load.consumer_groups)
        for estimate in modes
    ]


def replication_usd(bytes_s: float, zones: int, prices: Prices) -> float:
    """Return the monthly cost of sending every byte to those replicas that are in other zones."""
    replicas = Options().replicas
    return _crossing_usd(bytes_s, prices) * (replicas - replicas / zones)


def _crossing_usd(bytes_s: float, prices: Prices) -> float:
    """Return the monthly cost of sending every byte to another zone once."""
    return bytes_s * MONTH_S / GIB * prices.transfer


def _budget_wait_ms(usd: int) -> float:
    return min(LONGEST_WAIT_MS, block_every_ms(usd))


def _kept_gib(load: Workload) -> float:
    return load.bytes_s * load.days * 86_400 / GIB


def _sealing_usd(kind: Kind, load: Workload, blocks_s: float, prices: Prices) -> float:
    """Return the monthly cost of sealing: one read per block object, and an index or a rewrite."""
    options = Options()
    segments = MONTH_S * max(
        load.bytes_s / options.segment_max_bytes,
        blocks_s / options.segment_max_blocks,
        1000 / max_age_ms(options, is_staged=kind is Kind.QUORUM),
    )
    month_bytes = MONTH_S * load.bytes_s
    if blocks_s and is_large(month_bytes / segments, MONTH_S * blocks_s / segments):
        puts = segments * (SEGMENT_PUTS + 1)
    else:
        # Two requests start and complete a multipart upload.
        puts = month_bytes / PART_BYTES + segments * (SEGMENT_PUTS + 2)
    return (puts * prices.requests.puts + MONTH_S * blocks_s * prices.requests.gets) / 1e6


def _file(load: Workload, prices: Prices, speeds: Speeds) -> Forecast:
    return Forecast(
        mode="file",
        block_bytes=max(load.entry_bytes, min(CUT_BYTES, load.bytes_s * speeds.sync_ms / 1000)),
        puts_s=0,
        p50_ms=speeds.sync_ms,
        p99_ms=2 * speeds.sync_p99_ms,  # an append that waits for another one's sync
        requests_usd=0,
        storage_usd=_kept_gib(load) * prices.disk,
        machines_usd=0,
        note="one machine, one disk: as durable as these",
    )


def _object(mode: str, wait_ms: float, load: Workload, prices: Prices, speeds: Speeds) -> Forecast:
    """Estimate mode object.

    A full block is sent at once, and a partial one when its wait is over and nothing is in flight.
    """
    full_put_ms = speeds.put_ms + CUT_BYTES / speeds.put_mb_s / 1000
    gather_ms = max(wait_ms, speeds.put_ms)
    gathered = load.bytes_s * gather_ms / 1000
    middle = 0.5  # the median entry's wait, as a fraction of the longest wait in a block
    if gathered >= CUT_BYTES:
        block, put_ms = float(CUT_BYTES), full_put_ms
        held_ms = block / load.bytes_s * 1000
    elif gathered <= load.entry_bytes:  # each entry alone
        block, put_ms, held_ms, middle = load.entry_bytes, speeds.put_ms, wait_ms, 1.0
    else:
        put_ms = speeds.put_ms + gathered / speeds.put_mb_s / 1000
        block, held_ms = gathered, gather_ms
    blocks_s = load.bytes_s / block
    # Blocks are acknowledged in order, so a full window turns over at the pace of its slowest PUT.
    most = MOST_WRITING_SLOTS * CUT_BYTES / (full_put_ms + speeds.put_p99_ms - speeds.put_ms) * 1000
    requests = MONTH_S * blocks_s * prices.requests.puts / 1e6
    return Forecast(
        mode=mode,
        block_bytes=block,
        puts_s=blocks_s,
        p50_ms=held_ms * middle + put_ms,
        p99_ms=held_ms + put_ms + speeds.put_p99_ms - speeds.put_ms,
        requests_usd=requests + _sealing_usd(Kind.OBJECT, load, blocks_s, prices),
        storage_usd=_kept_gib(load) * prices.storage,
        machines_usd=0,
        note=f"too fast for one log: about {most / 1e6:.0f} MB/s" if load.bytes_s > most else "",
    )


def _quorum(load: Workload, prices: Prices, speeds: Speeds) -> Forecast:
    replicas = Options().replicas
    moved = replication_usd(load.bytes_s, load.zones, prices)
    return Forecast(
        mode=f"quorum, {replicas} nodes",
        block_bytes=max(load.entry_bytes, load.bytes_s * speeds.sync_ms / 1000),
        puts_s=0,
        p50_ms=speeds.rtt_ms + speeds.sync_ms + OURS_MS,
        p99_ms=speeds.rtt_ms + 2 * speeds.sync_p99_ms + OURS_MS,
        requests_usd=_sealing_usd(Kind.QUORUM, load, 0, prices),
        storage_usd=_kept_gib(load) * prices.storage,
        machines_usd=replicas * prices.node + moved,
        note=f"of this ${moved:,.0f} for traffic between zones; nodes serve other logs too",
    )


def _mixed(mode: str, wait_ms: float, load: Workload, prices: Prices, speeds: Speeds) -> Forecast:
    """Estimate a log in mode object beside one in mode quorum. The latencies are the former's."""
    rest = replace(load, bytes_s=load.bytes_s - load.quorum_bytes_s)
    cheap = _object(mode, wait_ms, rest, prices, speeds)
    quick = _quorum(replace(load, bytes_s=load.quorum_bytes_s), prices, speeds)
    moved = replication_usd(load.quorum_bytes_s, load.zones, prices)
    note = f"the part in mode quorum has p50 {quick.p50_ms:.1f} ms, and ${moved:,.0f} of traffic"
    return replace(
        cheap,
        mode=f"mixed: {mode}",
        requests_usd=cheap.requests_usd + quick.requests_usd,
        storage_usd=cheap.storage_usd + quick.storage_usd,
        machines_usd=quick.machines_usd,
        note="; ".join(filter(None, (cheap.note, note))),
    )
