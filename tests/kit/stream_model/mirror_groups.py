"""Two services that share a group id and move one by one, and the check before a promotion.

These worlds belong to the part "stream-mirrors".
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import product
from typing import Any, NamedTuple

from tests.kit.model import cases
from tests.kit.model.checker import Model

from woodpecker.streaming.core import batch_meta as kinds
from woodpecker.streaming.core.features import COPIES_BY_PARTITION
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.groups.records import Committed, Generation, Group
from woodpecker.streaming.core.mirror import rules as mirroring
from woodpecker.streaming.core.write.admission import meta_of
from woodpecker.tools.mirror.core import findings, readiness
from woodpecker.tools.mirror.core.facts import Facts, GroupFacts, PartitionFacts, Stage, TopicFacts
from woodpecker.tools.mirror.core.rules import Comparison
from woodpecker.tools.mirror.core.settings import CopiedSettings

GROUP, KEY, END, NOW = "g", ("t", 0), 3, 1_000
VCIDS = (1, 2)  # each service reads one topic


@dataclass(frozen=True, slots=True, kw_only=True)
class Rules:
    """What a mutant may replace. ``ignored`` is a kind of finding."""

    to_copy: Callable[..., tuple[tuple[int, Committed], ...]] = mirroring.offsets_to_copy
    to_remove: Callable[..., tuple[int, ...]] = mirroring.offsets_to_remove
    quiet_readers: Callable[[Facts], list[str]] = readiness.quiet_readers
    ignored: str = ""

    def is_ready(self, facts: Facts) -> bool:
        return all(one.kind == self.ignored for one in readiness.check(facts).blocking)


def _facts(group: GroupFacts, stage: Stage, setting: str = "") -> Facts:
    offsets = Comparison(start=0, stable=END, end=END, copied=END)
    topic = TopicFacts(
        name=KEY[0],
        is_mirror=True,
        partitions_here=1,
        partitions_there=1,
        settings=CopiedSettings(dict([setting.split("=")] if setting else [])),
        partitions=[PartitionFacts(offsets=offsets, unread_below=END, size_bytes=2, oldest_ms=1)],
    )
    return Facts(stage=stage, now_ms=NOW, topics={KEY[0]: topic}, groups={GROUP: group})


class Service(NamedTuple):
    """``here`` is where a service that has moved expects to resume, and None before it moves."""

    source: int = -1
    here: int | None = None
    has_committed: bool = False


class Shared(NamedTuple):
    """``row`` and ``is_copy`` are what the fold has of the group."""

    services: tuple[Service, ...] = (Service(), Service())
    row: Group | None = None
    is_copy: bool = False
    fault: str | None = None

    def offset(self, vcid: int) -> int:
        return (
            dict((self.row or Group()).offsets)
            .get(vcid, Committed(offset=-1, leader_epoch=-1, metadata=""))
            .offset
        )

    def with_service(self, vcid: int, service: Service) -> Shared:
        pairs = zip(VCIDS, self.services, strict=True)
        return self._replace(services=tuple(service if at == vcid else one for at, one in pairs))


@cache
def _fold_of(row: Group | None, is_copy: bool) -> Fold:
    fold, term = Fold(), kinds.Term(incarnation="i", features=COPIES_BY_PARTITION)
    fold.apply(meta_of(fold, term, tick=0, limit=NOW, vcid=0))
    if row is not None:
        fold.groups[GROUP] = row
    if is_copy:
        fold.mirrored_groups[GROUP] = 0
    return fold


def _after(state: Shared, body: kinds.Body) -> Shared:
    fold = _fold_of(state.row, state.is_copy).copy()
    fold.apply(meta_of(fold, body, tick=1, limit=NOW, vcid=0))
    row, is_copy = fold.groups.get(GROUP), fold.mirrored_groups.is_copy(GROUP, fold.groups)
    return state._replace(row=row and replace(row, tick=0), is_copy=is_copy)


class SharedModel(Model[Shared]):
    """The source may commit or delete at any time. ``GroupModel`` covers copiers that are late."""

    def __init__(self, rules: Rules) -> None:
        self._rules = rules

    def starts(self) -> list[Shared]:
        return [Shared()]

    def tell(self, before: Shared, move: Any, after: Shared) -> str:
        return f"{move}   [offsets here {[after.offset(vcid) for vcid in VCIDS]}]"

    def fault(self, state: Shared) -> str | None:
        for vcid, service in zip(VCIDS, state.services, strict=True):
            offset = state.offset(vcid)
            if service.has_committed and offset != service.here:
                return "C270: a copier changes an offset that the group has committed here"
            if service.here is not None and offset < 0 <= service.here:
                return "C271: a service that has moved loses its offset"
            is_wrong = offset != service.source if service.here is None else offset < service.source
            if is_wrong and self._rules.is_ready(self._look(state, vcid, service)):
                return "C272: the check passes although the group would continue elsewhere"
        return state.fault

    def moves(self, state: Shared) -> Iterator[tuple[str, Shared]]:
        for vcid, service in zip(VCIDS, state.services, strict=True):
            for offset in (-1, 1, 2):
                changed = state.with_service(vcid, service._replace(source=offset))
                yield f"service {vcid} gets offset {offset} in the source", changed
            yield f"a copier visits topic {vcid}", self._copied(state, vcid, service)
            if service.here is None and state.offset(vcid) == service.source:
                joined = _after(
                    state, kinds.Rebalance(group=GROUP, generation=Generation(number=1))
                )
                moved = service._replace(here=service.source)
                yield f"service {vcid} moves", joined.with_service(vcid, moved)
            for offset in () if service.here is None else (1, 2):
                own = kinds.Commit(
                    group=GROUP,
                    offsets=((vcid, Committed(offset=offset, leader_epoch=-1, metadata="")),),
                )
                after = _after(state, own).with_service(
                    vcid, service._replace(here=offset, has_committed=True)
                )
                yield f"service {vcid} commits {offset} here", after

    def _copied(self, state: Shared, vcid: int, service: Service) -> Shared:
        fold, seen = _fold_of(state.row, state.is_copy), {vcid: state.offset(vcid)}
        wanted = {vcid: Committed(offset=service.source, leader_epoch=-1, metadata="")}
        if service.source < 0:
            vcids = self._rules.to_remove(fold, GROUP, seen)
            state = _after(state, kinds.Forget(group=GROUP, vcids=vcids)) if vcids else state
        elif changed := self._rules.to_copy(fold, GROUP, wanted, seen, 1):
            state = _after(state, kinds.MirroredCommit(group=GROUP, offsets=changed))
        may_stay = service.source < 0 and any(one.here is not None for one in state.services)
        if service.here is None and state.offset(vcid) != service.source and not may_stay:
            return state._replace(fault="C270: a service that has not moved is not followed")
        return state

    def _look(self, state: Shared, vcid: int, service: Service) -> Facts:
        fold, offset = _fold_of(state.row, state.is_copy), state.offset(vcid)
        is_own = offset >= 0 and vcid not in mirroring.copies_of(fold, GROUP)
        group = GroupFacts(
            name=GROUP,
            there={KEY: service.source} if service.source >= 0 else {},
            here={KEY: offset} if offset >= 0 else {},
            own=frozenset([KEY] if is_own else []),
            has_moved=mirroring.has_moved(fold, GROUP),
        )
        return _facts(group, Stage.FINAL)


class Promotion(NamedTuple):
    """``consumer`` says how the group is used in the source, and ``first`` is its offset at the first look."""

    consumer: str
    setting: str
    source: int = 0
    first: int | None = None
    promoted_with: int | None = None


class PromotionModel(Model[Promotion]):
    """A promotion looks twice, while a consumer reads on. It commits at least once in a watch."""

    def __init__(self, rules: Rules) -> None:
        self._rules = rules

    def starts(self) -> list[Promotion]:
        consumers = ("stopped", "member", "assigns", "transaction")
        settings = ("", "retention.bytes=1", "retention.ms=1", "cleanup.policy=compact")
        return [Promotion(*one) for one in product(consumers, settings)]

    def tell(self, before: Promotion, move: Any, after: Promotion) -> str:
        return f"{move}   [{after}]"

    def fault(self, state: Promotion) -> str | None:
        if state.promoted_with is None:
            return None
        if state.source != state.promoted_with:
            return "C273: the group reads on in the source after the promotion"
        if state.setting.startswith("retention") or (state.setting and state.source < END):
            return "C274: the promoted topic may lose messages that the source has"
        return None

    def moves(self, state: Promotion) -> Iterator[tuple[str, Promotion]]:
        is_reading = state.consumer != "stopped" and state.source < END
        if is_reading:
            yield "the consumer commits", state._replace(source=state.source + 1)
        yield "the consumer stops", state._replace(consumer="stopped")
        if state.first is None:
            yield "the promotion looks", state._replace(first=state.source)
        elif state.promoted_with is None:
            first = self._look(state._replace(source=state.first), Stage.COPY)
            is_watched = bool(self._rules.quiet_readers(first))
            must_wait = is_watched and state.consumer == "assigns" and state.source == state.first
            last = replace(self._look(state, Stage.FINAL), earlier=first)
            if not must_wait and self._rules.is_ready(last):
                yield "the topic is promoted", state._replace(promoted_with=state.source)

    def _look(self, state: Promotion, stage: Stage) -> Facts:
        group = GroupFacts(
            name=GROUP,
            there={KEY: state.source},
            here={KEY: state.source},
            has_members=state.consumer == "member",
            pending=frozenset([KEY[0]] if state.consumer == "transaction" else []),
        )
        return _facts(group, stage, state.setting)


def _as_if_unmoved(rule: Callable[..., Any]) -> Callable[..., Any]:
    def mutated(fold: Fold, *arguments: Any) -> Any:
        return rule(_fold_of(fold.groups.get(GROUP), GROUP in fold.groups), *arguments)

    return mutated


def _unless_moved(fold: Fold, *arguments: Any) -> Any:
    return () if mirroring.has_moved(fold, GROUP) else mirroring.offsets_to_copy(fold, *arguments)


_OF_SHARED = {
    "a copier overwrites a group's own offset": Rules(
        to_copy=_as_if_unmoved(mirroring.offsets_to_copy)
    ),
    "one service's move ends the copying for the other": Rules(to_copy=_unless_moved),
    "a deleted offset stays": Rules(to_remove=lambda *_: ()),
    "a copier removes the offset of a group that has moved": Rules(
        to_remove=_as_if_unmoved(mirroring.offsets_to_remove)
    ),
    "promotion ignores a deleted offset": Rules(ignored=findings.DELETED),
    "promotion ignores a group that is further in the source": Rules(ignored=findings.DIVERGED),
}
_OF_PROMOTION = {
    "promotion does not watch quiet groups": Rules(quiet_readers=lambda _: []),
    "promotion ignores active groups": Rules(ignored=findings.ACTIVE),
    "promotion ignores pending offsets": Rules(ignored=findings.PENDING),
    "promotion ignores retention": Rules(ignored=findings.RETENTION),
    "promotion protects only known groups from retention": Rules(ignored=findings.OLD_MESSAGES),
    "promotion ignores compaction": Rules(ignored=findings.COMPACTION),
}
WORLDS = (
    cases.World(name="a group id that two services share", make=partial(SharedModel, Rules())),
    cases.World(name="the check before a promotion", make=partial(PromotionModel, Rules())),
)
MUTANTS = (
    *(cases.Mutant(name=n, make=partial(SharedModel, r)) for n, r in _OF_SHARED.items()),
    *(cases.Mutant(name=n, make=partial(PromotionModel, r)) for n, r in _OF_PROMOTION.items()),
)
