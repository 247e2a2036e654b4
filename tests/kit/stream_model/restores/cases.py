"""The worlds and mutants of the part "stream-restores"."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from tests.kit.model.cases import Mutant, Part, World
from tests.kit.model.checker import Model
from tests.kit.stream_model.restores.cuts import CutModel, moving
from tests.kit.stream_model.restores.letters import LettersModel
from tests.kit.stream_model.restores.origins import GAP, OriginsModel
from tests.kit.stream_model.restores.positions import PositionsModel
from tests.kit.stream_model.restores.settling import SettlingModel, is_settled
from tests.kit.stream_model.restores.survivors import SurvivorModel
from tests.kit.stream_model.restores.transactions import (
    TransactionsModel,
    ignoring,
)

from woodpecker.streaming.core.backup.ends import Stage
from woodpecker.streaming.core.backup.history import is_cut_off, term_after_restore
from woodpecker.streaming.core.values import PartitionId


def _mutant(name: str, model: Callable[..., Model[Any]], **rules: object) -> Mutant:
    return Mutant(name=name, make=partial(model, **rules))


RESTORES = Part(
    name="stream-restores",
    worlds=(
        World(name="a saved position and two restores", make=PositionsModel),
        World(name="a saved position and three channels", make=OriginsModel),
        World(name="two changes, crashes and a restore", make=SettlingModel, goal=is_settled),
        World(name="dead letters and a restore", make=LettersModel),
        World(name="two transactions and a backup", make=TransactionsModel),
        World(name="four changes and a cut", make=CutModel),
        World(name="a Kafka producer that outlives a restore", make=SurvivorModel),
    ),
    mutants=(
        _mutant(
            "a restore continues with the next term",
            PositionsModel,
            term_after_restore=lambda known, _: max(known) + 1,
        ),
        _mutant(
            "a restore ignores the clock",
            PositionsModel,
            term_after_restore=lambda known, _: term_after_restore(known, 0),
        ),
        _mutant(
            "after a restore only seqs are compared",
            PositionsModel,
            is_cut_off=lambda at, fork: is_cut_off(at, replace(fork, last_term=fork.next_term)),
        ),
        _mutant(
            "after a restore only terms are compared",
            PositionsModel,
            is_cut_off=lambda at, fork: is_cut_off(replace(at, seq=0), fork),
        ),
        _mutant("a restore forgets earlier ones", PositionsModel, copies_forks=False),
        _mutant(
            "a position has no vcid",
            OriginsModel,
            origin_of=lambda one: PartitionId(0, 0, one.created),
        ),
        _mutant(
            "a position has only a vcid", OriginsModel, origin_of=lambda one: PartitionId(one.vcid)
        ),
        _mutant(
            "an original ends where the restored log begins",
            OriginsModel,
            restored_end=lambda one: one.end + GAP,
        ),
        _mutant("a restore forgets earlier originals", OriginsModel, inherits=False),
        _mutant(
            "a change of the age sets no mark",
            SettlingModel,
            needs_mark=lambda before, _: before.is_policy_unsettled,
        ),
        _mutant(
            "the record always changes last", SettlingModel, steps_of=lambda old, _: [(old, None)]
        ),
        _mutant(
            "the record always changes first", SettlingModel, steps_of=lambda _, new: [(new, None)]
        ),
        _mutant("a restore leaves retention running", SettlingModel, suspends=False),
        _mutant("an order for the age has no version", SettlingModel, sends_version=False),
        _mutant(
            "a restore marks no record", SettlingModel, marked_records=lambda records, *_: records
        ),
        _mutant("a restore sends no dead letter again", LettersModel, restore=lambda row, _: row),
        _mutant("a backup notes the tails too late", LettersModel, notes_tail_first=False),
        *(
            _mutant(
                f"a backup overlooks a {stage.name.lower()}",
                TransactionsModel,
                extend=ignoring(stage),
            )
            for stage in Stage
        ),
        _mutant("a backup examines nothing before its ends", TransactionsModel, first_examined=1),
        _mutant("a backup examines nothing after its ends", TransactionsModel, last_examined=1),
        _mutant("a backup trusts a tail that lags", TransactionsModel, lag=1),
        _mutant("a cut compares no rounds", CutModel, moved=lambda *_: []),
        _mutant("the rounds of a cut overlap", CutModel, steps=moving("second a", "first b")),
        _mutant("no leader pauses for a cut", CutModel, pauses=False),
        _mutant("a paused leader serves readers", CutModel, hides_from_readers=False),
        _mutant("a cut trusts a replaced leader", CutModel, proves=False),
        _mutant("a cut takes the later records", CutModel, as_at_cut=lambda values, _: values),
        _mutant("records are kept before the cut", CutModel, steps=moving("keep", "first a")),
        _mutant("records are kept after the cut", CutModel, steps=moving("keep", "read channel")),
        _mutant("a cut trusts a replaced coordinator", CutModel, checks_epoch=False),
        _mutant("a cut overlooks a change of users", CutModel, checks_users=False),
        _mutant("a restore leaves transactions open", SurvivorModel, restore=lambda _: None),
        _mutant("a lost commit passes for a repeat", SurvivorModel, checks_repeats=False),
    ),
)
