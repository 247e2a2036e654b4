"""Three models of how clients and nodes tell the current metadata from any other."""

from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.log.rules.endpoints import outvoted
from woodpecker.log.rules.membership import NodeRecord, is_outdated
from woodpecker.log.rules.pairing import Generation, is_replaced

NO_TOKEN = "generations have no token"
SAME_NUMBER = "a repair keeps the noted number"
NOTES_FIRST = "a generation is noted before it is stored"
ONE_ROUND = "endpoints are asked only once"
HIGHEST_WINS = "the highest revision is trusted"
NO_MARKER = "a node registers without its store's marker"
ANY_BOOT = "a node replaces the record of a later run"
ONLY_MISSING = "a node accepts the record of an earlier run"


def _with[T](values: tuple[T, ...], index: int, value: T) -> tuple[T, ...]:
    return (*values[:index], value, *values[index + 1 :])


class Adoptions(NamedTuple):
    """Each repair has its own metadata. ``later`` is one that began after the other had ended."""

    steps: tuple[int, ...] = (0, 0)
    chosen: tuple[Generation, ...] = (Generation(), Generation())
    stored: tuple[Generation, ...] = (Generation(), Generation())
    noted: Generation = Generation()
    later: int | None = None


class AdoptionModel(Model[Adoptions]):
    """Two repairs adopt different metadata, and each may stop at any step [C583]."""

    def __init__(self, bug: str = "") -> None:
        self.bug = bug
        self.program = (
            ("list", "note", "store") if bug == NOTES_FIRST else ("list", "store", "note")
        )

    def starts(self) -> list[Adoptions]:
        return [Adoptions()]

    def fault(self, state: Adoptions) -> str | None:
        usable = [who for who, own in enumerate(state.stored) if not is_replaced(own, state.noted)]
        if not usable:
            return "all metadata is refused"
        if min(state.steps) < len(self.program):
            return None
        if len(usable) > 1:
            return "clients accept two sets of metadata"
        return None if state.later in (None, *usable) else "the later repair has no effect"

    def moves(self, state: Adoptions) -> Iterator[tuple[str, Adoptions]]:
        for who, at in enumerate(state.steps):
            if at < len(self.program):
                after = state._replace(steps=_with(state.steps, who, at + 1))
                yield f"repair {who}: {self.program[at]}", self._step(after, who, self.program[at])

    def _step(self, state: Adoptions, who: int, step: str) -> Adoptions:
        if step == "store":
            return state._replace(stored=_with(state.stored, who, state.chosen[who]))
        if step == "note":
            return state._replace(noted=max(state.noted, state.chosen[who]))
        number = state.noted.number + (self.bug != SAME_NUMBER)
        new = Generation(number, "" if self.bug == NO_TOKEN else str(who))
        later = who if len(self.program) in state.steps else None
        return state._replace(chosen=_with(state.chosen, who, new), later=later)


class Rounds(NamedTuple):
    """The revisions of the cluster and of a node that was restored alone, and the answers so far."""

    cluster: int
    lone: int
    answers: tuple[tuple[int, ...], ...] = ((), (), ())


class EndpointModel(Model[Rounds]):
    """A client asks the nodes a and b of a busy cluster, and the lone node c [C584]."""

    FIRST, LAST = 1, 4

    def __init__(self, bug: str = "") -> None:
        self.bug = bug
        self.rounds = 1 if bug == ONE_ROUND else 2

    def starts(self) -> list[Rounds]:
        # A node with a revision that the cluster passes meanwhile cannot be told from it.
        return [Rounds(self.FIRST, lone) for lone in (self.FIRST - 1, self.LAST + 1)]

    def fault(self, state: Rounds) -> str | None:
        if min(map(len, state.answers)) < self.rounds:
            return None
        answers = {name: (one[0], one[-1]) for name, one in zip("abc", state.answers, strict=True)}
        skipped = outvoted(answers)
        if self.bug == HIGHEST_WINS:
            skipped = {name for name, one in answers.items() if one[1] < max(answers.values())[0]}
        return None if skipped == {"c"} else f"the client skips {sorted(skipped)}"

    def moves(self, state: Rounds) -> Iterator[tuple[str, Rounds]]:
        if state.cluster < self.LAST:
            yield "somebody writes", state._replace(cluster=state.cluster + 1)
        for who, revision in enumerate((state.cluster, state.cluster, state.lone)):
            if len(state.answers[who]) == min(map(len, state.answers)) < self.rounds:
                answers = _with(state.answers, who, (*state.answers[who], revision))
                yield f"{'abc'[who]} answers", state._replace(answers=answers)


class Registration(NamedTuple):
    """``stored`` is the boot number in the node's record, or 0 if there is no record."""

    marker: str
    stored: int
    running: frozenset[int] = frozenset({2, 3})


class RegistrationModel(Model[Registration]):
    """After a loss or a restore, runs 2 and 3 of one node send heartbeats."""

    def __init__(self, bug: str = "") -> None:
        self.bug = bug

    def starts(self) -> list[Registration]:
        restored = [Registration("ours", boot) for boot in range(4)]
        return [Registration("", 0), Registration("other", 0), *restored]

    def fault(self, state: Registration) -> str | None:
        if state.marker != "ours":
            return "the node has joined other metadata" if state.stored else None
        if 3 not in state.running:
            return "the newest run has stopped"
        is_displaced = self._beat(state, 2).stored < state.stored
        return "an earlier run displaces a later one" if is_displaced else None

    def moves(self, state: Registration) -> Iterator[tuple[str, Registration]]:
        if not state.marker:
            yield "a repair adopts the metadata", state._replace(marker="ours")
        for boot in sorted(state.running):
            yield f"run {boot} sends a heartbeat", self._beat(state, boot)

    def _beat(self, state: Registration, boot: int) -> Registration:
        record = partial(NodeRecord, node="n", token="", incarnation="", address="")
        found = record(boot=state.stored) if state.stored else None
        replaces = {ANY_BOOT: True, ONLY_MISSING: found is None}.get(
            self.bug, is_outdated(found, record(boot=boot))
        )
        if replaces and (state.marker == "ours" or self.bug == NO_MARKER):
            return state._replace(stored=boot)
        if state.stored == boot or not state.marker:
            return state
        return state._replace(running=state.running - {boot})


OTHER_METADATA = cases.Part(
    name="other-metadata",
    worlds=(
        cases.World(name="two repairs", make=AdoptionModel),
        cases.World(name="a node of etcd that was restored alone", make=EndpointModel),
        cases.World(name="two runs of a node", make=RegistrationModel),
    ),
    mutants=tuple(
        cases.Mutant(name=bug, make=partial(model, bug))
        for model, bugs in (
            (AdoptionModel, (NO_TOKEN, SAME_NUMBER, NOTES_FIRST)),
            (EndpointModel, (ONE_ROUND, HIGHEST_WINS)),
            (RegistrationModel, (NO_MARKER, ANY_BOOT, ONLY_MISSING)),
        )
        for bug in bugs
    ),
)
