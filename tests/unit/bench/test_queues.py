"""The rows of the work queue compare with the best peer, and name a peer that is missing."""

from woodpecker.bench.figures import Slice
from woodpecker.bench.goals.queues import Compared

NO_NATS = "NATS: not measured: too old"


def slices(**rates):
    return {
        name: [Slice(entries=rate, seconds=1, latencies=[1 / rate])] for name, rate in rates.items()
    }


def test_ratios_are_to_the_best_peer():
    compared = Compared(slices(ours=500, Redis=1000, NATS=100), [])
    assert (
        compared.rate_row("rate").line()
        == "| rate | 500/s, 0.50 | Redis: 1,000/s; NATS: 100/s | 1.00, missed |"
    )
    assert compared.latency_row("latency", "p50").value == 2


def test_without_a_peer_the_row_names_it_and_claims_no_target():
    row = Compared(slices(ours=500, Redis=250), [NO_NATS]).rate_row("rate")
    assert row.line() == f"| rate | 500/s, 2.00 | Redis: 250/s; {NO_NATS} | |"
    alone = Compared(slices(ours=500), [NO_NATS]).rate_row("rate")
    assert alone.line() == f"| rate | 500/s | {NO_NATS} | |"


def test_a_target_can_refer_to_one_peer():
    compared = Compared(slices(ours=500, Redis=1000, NATS=100), []).beside("NATS")
    assert compared.rate_row("rate", 2).line() == "| rate | 500/s, 5.00 | NATS: 100/s | 2.00 |"
