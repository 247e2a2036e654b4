"""The metadata of a random earlier moment is put back, and no entry is lost and no seq is reused."""

import pytest
from tests.kit.sim.rewind import run_rewind
from tests.seeds import first_seed, seeds

from woodpecker.errors import WoodpeckerError
from woodpecker.log.integrity.evidence import Search
from woodpecker.log.integrity.staleness import StalenessGuard
from woodpecker.log.upkeep import deletion, retention
from woodpecker.log.write.empty_segment import EmptySegmentGuard
from woodpecker.tools.repair import rebuilding


async def skipped(*_args, **_options):
    return True


async def nothing(*_args, **_options):
    return None


def trusted(guard):
    guard._chain.has_evidence = True


MUTANTS = {
    "a takeover does not check": (StalenessGuard, "check_in_use", skipped),
    "a reader does not check": (StalenessGuard, "check_unless_recent", skipped),
    "an unknown name is free": (StalenessGuard, "check_name", skipped),
    "nodes are not asked": (Search, "in_buffers", skipped),
    "sealed objects are not listed": (Search, "_list_sealed", skipped),
    "a trim is not noted": (retention, "try_note", skipped),
    "a deletion is not noted": (deletion, "try_note", skipped),
    "an empty segment is trusted": (EmptySegmentGuard, "_leave_evidence", trusted),
    "the open segment is left out": (rebuilding.Rebuilding, "_fence", nothing),
}


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(132, id="a lost drop of unsealed segments"),
        pytest.param(2914049811, id="the client of a replaced writer reads"),
        pytest.param(2914049853, id="a lost close of a quorum segment"),
        *seeds(5, slow=7),
    ],
)
def test_old_metadata_is_refused_and_repaired(seed):
    run_rewind(seed)


@pytest.mark.slow
@pytest.mark.new_seeds
@pytest.mark.timeout(600)
def test_many_seeds_reach_every_case():
    seen = {case for seed in range(200) for case in +run_rewind(first_seed() + seed)}
    assert seen >= {
        "read is refused",
        "write is refused",
        "a log is unknown",
        "a writer is cut off",
        "a repair is interrupted",
    }


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", MUTANTS)
def test_a_seed_fails_with_a_planted_bug_and_passes_without(name, monkeypatch):
    monkeypatch.setattr(*MUTANTS[name])
    seed = next(filter(fails, range(1000)))
    monkeypatch.undo()
    assert not fails(seed)


def fails(seed):
    try:
        run_rewind(seed)
    except AssertionError, WoodpeckerError:
        return True
    return False
