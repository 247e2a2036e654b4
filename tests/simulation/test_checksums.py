"""The whole service on a bucket that damages uploads, and that stops checking their checksums."""

import random
from collections import Counter

import pytest
from tests.kit.kafka_sim.plan import draw
from tests.kit.sim.run import run_seed
from tests.kit.stream_sim.town import Town

from woodpecker.log.storage.checksums import Checksums
from woodpecker.streaming.core.archive.rules import name_of
from woodpecker.streaming.node.archive.store import ArchiveStore
from woodpecker.testing.sim.gateway import Gateway

# These runs write the most archive objects.
SEEDS = [seed for seed in range(200) if draw(seed).theme == "joins"][:3]


class TiringGateway(Gateway):
    """Refuses one damaged upload, and then stops checking.

    A second refusal would make the client give up checksums, and so spare it the change.
    """

    def receive(self, key, data, checksum):
        if self.seen["upload refused"]:
            self.handling = "ignores"
        return super().receive(key, data, checksum)


def run_with_damage(monkeypatch, seed):
    """Return the result of a run, what its gateway saw, and the damaged objects that were recorded."""
    gateway, recorded = TiringGateway(random.Random(seed), damaged_share=0.25), []
    begin, record = Town.__init__, ArchiveStore._record

    def with_gateway(town, loop, *more):
        begin(town, loop, *more)
        town.gateway = gateway
        loop.call_later(town.plan.active_s, setattr, gateway, "damaged_share", 0)

    def watching(store, changes, new, *files):
        names = tuple(name_of(one.stored) for one in new if one.stored is not None)
        recorded.extend(key for key in gateway.damaged if key.endswith(names))
        record(store, changes, new, *files)

    with monkeypatch.context() as patch:
        patch.setattr(Town, "__init__", with_gateway)
        patch.setattr(ArchiveStore, "_record", watching)
        return run_seed(seed, kind="kafka"), gateway.seen, recorded


def test_no_damaged_object_is_recorded(monkeypatch):
    seen = Counter()
    for seed in SEEDS:
        result, events, recorded = run_with_damage(monkeypatch, seed)
        assert (result.is_good, recorded) == (True, []), result.violations
        seen += events
    assert seen["upload refused"]
    assert seen["damage stored"]


async def vouch(*_):
    return True


async def skip(*_):
    return


@pytest.mark.parametrize(
    "mutant",
    [(Checksums, "_still_refuses", vouch), (ArchiveStore, "_read_back", skip)],
    ids=["no probe follows an upload", "nothing is read back"],
)
def test_a_planted_bug_records_a_damaged_object(monkeypatch, mutant):
    monkeypatch.setattr(*mutant)
    assert any(run_with_damage(monkeypatch, seed)[2] for seed in SEEDS)
