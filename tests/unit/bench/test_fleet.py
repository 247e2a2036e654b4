"""The check, the figures and the settings of a fleet."""

import pytest
from typer.testing import CliRunner

from woodpecker.bench.fleet.check import Comparison
from woodpecker.bench.fleet.figures import Sample, failover_figures, recovered_s, span_figures
from woodpecker.bench.fleet.plan import FLEETS, STAMP, Fleet, body_of
from woodpecker.cli.main import app
from woodpecker.streaming.codec.kafka_records import Record, pack

TEXT, SIZE = bytes(range(256)) * 20, 200
ACKED = {7: b"1110", 8: b"1"}


def value(producer, sequence):
    return STAMP.pack(producer, sequence, 0) + body_of(TEXT, producer, sequence, SIZE)


A, B, C, UNACKED, OTHER = *(value(7, n) for n in range(4)), value(8, 0)


@pytest.mark.parametrize(
    ("partitions", "fault"),
    [
        ([[A, OTHER, B, C]], ""),
        ([[C, UNACKED], [OTHER, A, B]], ""),
        ([[A, OTHER, C, UNACKED]], "1 lost, such as sequence 1 of producer 7"),
        ([[A, B, C]], "1 lost, such as sequence 0 of producer 8"),
        ([[A, B, C], [OTHER, B]], "1 duplicated, such as offset 1 of partition 1"),
        ([[A, B, C, UNACKED, UNACKED, OTHER]], "1 duplicated, such as offset 4 of partition 0"),
        ([[A, C, OTHER, B]], "1 out of order, such as offset 3 of partition 0"),
        ([[A, B[:-1] + b"?", C, OTHER]], "1 changed, such as offset 1 of partition 0"),
        (
            [[A, B, C, OTHER, value(8, 1), value(9, 0)]],
            "2 never sent, such as offset 4 of partition 0",
        ),
    ],
    ids=lambda one: one if isinstance(one, str) else "",
)
def test_the_check_names_what_is_wrong(partitions, fault):
    comparison = Comparison(ACKED, TEXT, SIZE)
    for partition, values in enumerate(partitions):
        batch = pack([Record(n, n, b"key", one) for n, one in enumerate(values)], base_offset=0)
        comparison.take(partition, batch, [(0, len(values), 0, len(batch))])
    assert "; ".join(comparison.faults()) == fault


def samples(*intervals):
    """Each interval lasts five seconds, and has the second group's rate and the latency."""
    counts = dict.fromkeys(
        ("acked", "cpu", "client_cpu", "failed", "lost", "joined", "memory_mb"), 0
    )
    found = [Sample(second=0, at_s=0, counts=counts, read=[0, 0])]
    for rate, latency_ms in intervals:
        second, (first, other) = found[-1].second + 5, found[-1].read
        read = [first + 500, other + 5 * rate]
        found.append(
            Sample(
                second=second,
                at_s=second,
                counts=counts,
                read=read,
                latencies_ms=[latency_ms],
                latest_ms=latency_ms,
            )
        )
    return found


GOOD, STARVED, LATE = (100, 10), (10, 10), (100, 9000)


@pytest.mark.parametrize(
    ("intervals", "expected"),
    [
        ([STARVED, GOOD, GOOD], 0),
        ([GOOD, STARVED, LATE, GOOD], 10),
        ([GOOD, LATE, GOOD, STARVED, GOOD], 15),
        ([GOOD, STARVED, GOOD, LATE], None),
    ],
)
def test_a_fleet_has_recovered_once_every_group_stays_normal(intervals, expected):
    assert recovered_s(samples(*intervals), Fleet(rate=100, kill_at_s=5)) == expected


@pytest.mark.parametrize(
    ("away_until_s", "expected"),
    [
        (None, {"failover_late_ms": 7000}),
        (17, {"failover_late_ms": 7000, "return_late_ms": 2000}),
    ],
)
def test_late_messages_count_for_the_failover_or_the_return(away_until_s, expected):
    found = samples(LATE, GOOD, (100, 7000), (100, 2000), GOOD)
    assert failover_figures(found, Fleet(kill_at_s=5), away_until_s) == expected


def test_a_starved_group_shows_beside_the_sum():
    found = span_figures(samples(STARVED))
    assert (found["read_s"], found["slowest_s"]) == (110, 10)


def test_settings_change_a_fleet():
    fleet = FLEETS["restart"].changed(["kill-at=2.5", "tls=false", "size=64"])
    assert (fleet.kill_at_s, fleet.tls, fleet.size_bytes, fleet.idle) == (2.5, False, 64, 2000)


@pytest.mark.parametrize(
    ("flags", "advice"),
    [
        ("--load nothing", "choose one of keyed"),
        ("--fleet idle=1", "choose one of ordinary"),
        ("--load crowd --fleet idlers=1", "choose from producers"),
        ("--load crowd --fleet idle=many", "give a whole number"),
        ("--load crowd --fleet warm-up=10s", "no value for warm-up"),
        ("--load crowd --keep 2MiB", "--keep does not apply"),
        ("--load crowd --fleet rate=nan", "give a finite number"),
        ("--load crowd --fleet groups=0", "of at least 1"),
        ("--load crowd --rate 5", "give --fleet rate=N"),
        ("--load crowd --keep 2000000", "--keep does not apply"),
        ("--load crowd --client java", "choose one of kafka, native"),
        ("--load crowd --client native --peer", "Kafka serves no native clients"),
        ("--load crowd --checkout nowhere", "name a folder with src"),
        ("--load restart --seconds 30", "give more --seconds"),
        ("--load failover --quorum", "needs 3 servers"),
    ],
)
def test_a_fleet_that_cannot_run_is_refused_with_advice(flags, advice, tmp_path):
    result = CliRunner().invoke(app, ["bench", "lasting", "--store", str(tmp_path), *flags.split()])
    assert result.exit_code
    assert advice in " ".join(f"{result.output} {result.exception}".split())
