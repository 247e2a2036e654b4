"""A check for old metadata runs beside a writer, before or after a restore [L37].

The writer opens two segments, and leaves data after each CAS. The check must never blame current
metadata, and must find every restore that went back beyond a CAS whose data exists.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model
from tests.kit.model.empty_segment import EmptySegmentModel
from tests.kit.model.option_notes import OptionNotesModel

from woodpecker.log.rules import ids
from woodpecker.log.rules.manifest import Manifest, Segment
from woodpecker.log.rules.staleness import Evidence, Stage, first_unknown

OPEN, CLOSED, SEALED = ids.State.OPEN, ids.State.CLOSED, ids.State.SEALED
VERSIONS = ((), (OPEN,), (CLOSED,), (SEALED,), (SEALED, OPEN))


class State(NamedTuple):
    """The manifest's version, the data, and what the check has listed and read."""

    version: int = 0
    data: frozenset[tuple[int, Evidence]] = frozenset()
    is_restored: bool = False
    listed: frozenset[tuple[int, Evidence]] | None = None
    read: int | None = None


@dataclass(frozen=True, kw_only=True)
class StalenessModel(Model[State]):
    """``kind`` is that of the segments. The other fields are the rules that a mutant may replace."""

    kind: ids.Kind = ids.Kind.QUORUM
    judged_as: ids.Kind | None = None
    lists_first: bool = True
    ignores: Stage | None = None

    def starts(self) -> list[State]:
        return [State()]

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        if not state.is_restored:
            yield from self._write(state)
        if state.listed is None:
            yield "the check lists", state._replace(listed=state.data)
        if state.read is None and (state.listed is not None or not self.lists_first):
            yield "the check reads the manifest", state._replace(read=state.version)

    def _write(self, state: State) -> Iterator[tuple[str, State]]:
        if state.version + 1 < len(VERSIONS):
            yield "the manifest advances", state._replace(version=state.version + 1)
        for needed, stage, segment in (
            (1, Stage.OPENED, 0),
            (1 if self.kind is ids.Kind.QUORUM else 2, Stage.UPLOADED, 0),
            (3, Stage.SEALED, 0),
            (4, Stage.OPENED, 1),
        ):
            if needed <= state.version:
                evidence = Evidence(stage, segment, "new data")
                yield str(evidence), state._replace(data=state.data | {(needed, evidence)})
        for old in range(state.version if state.listed is None and state.read is None else 0):
            yield f"version {old} is put back", state._replace(version=old, is_restored=True)

    def fault(self, state: State) -> str | None:
        if state.listed is None or state.read is None:
            return None
        found = [one for _, one in state.listed if one.stage is not self.ignores]
        is_blamed = first_unknown(self._manifest(state.read), "log", found) is not None
        if is_blamed != any(needed > state.version for needed, _ in state.data):
            return "current metadata is called old" if is_blamed else "old metadata is overlooked"
        return None

    def _manifest(self, version: int) -> Manifest:
        kind = self.judged_as or self.kind
        like = Segment(id=0, kind=kind, state=OPEN, epoch=0, token="", base_seq=0, prev_digest="")
        found = tuple(replace(like, id=at, state=one) for at, one in enumerate(VERSIONS[version]))
        return Manifest(
            name="log", log_id="log", created_at_ms=0, next_segment_id=len(found), segments=found
        )


STALENESS = cases.Part(
    name="staleness",
    worlds=(
        *(
            cases.World(name=f"mode {kind}", make=partial(StalenessModel, kind=kind))
            for kind in ids.Kind
        ),
        cases.World(name="an empty segment", make=EmptySegmentModel),
        cases.World(name="notes of options", make=OptionNotesModel),
    ),
    mutants=(
        cases.Mutant(
            name="options are noted without a number",
            make=partial(OptionNotesModel, raises_number=False),
        ),
        cases.Mutant(
            name="options are not read again", make=partial(OptionNotesModel, reads_again=False)
        ),
        cases.Mutant(
            name="a segment stays empty", make=partial(EmptySegmentModel, sends_empty_block=False)
        ),
        cases.Mutant(
            name="a late first block is acknowledged",
            make=partial(EmptySegmentModel, holds_late_block=False),
        ),
        cases.Mutant(
            name="a writer stops waiting for the manifest",
            make=partial(EmptySegmentModel, gives_up=True),
        ),
        cases.Mutant(
            name="the manifest is read first", make=partial(StalenessModel, lists_first=False)
        ),
        cases.Mutant(name="floors are ignored", make=partial(StalenessModel, ignores=Stage.SEALED)),
        cases.Mutant(
            name="an upload proves a close", make=partial(StalenessModel, judged_as=ids.Kind.OBJECT)
        ),
    ),
)
