"""A log has the age of its channel's record whenever that record has no mark [C132].

It never has a shorter one, even while the record is marked.

Each order may arrive at any later time, also twice. The coordinator may crash between any two
steps, and a restore pairs the log with an earlier record.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple

from tests.kit.model.checker import Model

from woodpecker.streaming.core.archive.records import DEFAULT_POLICY
from woodpecker.streaming.core.batch_meta import Keep
from woodpecker.streaming.core.channels import reconciling
from woodpecker.streaming.core.channels.reconciling import Retention
from woodpecker.streaming.core.fold import Fold, Vchannel
from woodpecker.streaming.core.records import Life, VchannelRecord
from woodpecker.streaming.core.write import orders

VCID, CHANGES = 1, 2


class State(NamedTuple):
    """``running`` is the record that the current change will write at its end."""

    record: VchannelRecord
    log: Retention
    running: VchannelRecord | None = None
    policies: tuple[Retention, ...] = ()  # orders that were sent
    ages: tuple[Retention, ...] = ()
    copied: VchannelRecord | None = None
    changes: int = 0


@dataclass(frozen=True, kw_only=True)
class SettlingModel(Model[State]):
    """One channel. Mutants replace the fields."""

    needs_mark: Callable[[VchannelRecord, VchannelRecord], bool] = reconciling.needs_mark
    marked_records: Callable[..., Iterable[VchannelRecord]] = reconciling.marked_records
    steps_of: Callable[..., list[tuple[VchannelRecord, Retention]]] = reconciling.steps_of
    suspends: bool = True
    sends_version: bool = True

    def starts(self) -> list[State]:
        record = VchannelRecord(name="t", vcid=VCID, pchannel="p0", state=Life.ACTIVE)
        return [State(record, Retention(None, DEFAULT_POLICY))]

    def tell(self, before: State, move: str, after: State) -> str:
        return f"{move}   [age {after.record.retention_age_s}, in the log {after.log.age_s}]"

    def fault(self, state: State) -> str | None:
        if state.log.age_s is not None and state.record.retention_age_s is None:
            return "the log deletes messages that the record says are kept"
        if state.record.is_policy_unsettled or state.record.retention_age_s == state.log.age_s:
            return None
        return "the log has another age than the record, and nobody will repair that"

    def moves(self, state: State) -> Iterator[tuple[str, State]]:
        yield from self._coordinator(state)
        yield from self._leader(state)
        if state.changes > CHANGES:
            return
        if state.copied is None:
            yield "a backup reads the record", state._replace(copied=state.record)
        else:
            (record,) = self.marked_records([state.copied], {VCID: state.log}, ())
            is_suspended = self.suspends and record.is_policy_unsettled
            log = state.log._replace(age_s=None) if is_suspended else state.log
            yield (
                "it copies the log, and is restored",
                State(record, log, changes=CHANGES + 1),
            )

    def _coordinator(self, state: State) -> Iterator[tuple[str, State]]:
        if state.running is None:
            for age_s in (None, 3) if state.changes < CHANGES else ():
                yield f"a client sets the age {age_s}", self._begin(state, age_s)
            if state.record.is_policy_unsettled:
                yield "a repair begins", self._begin(state, state.record.retention_age_s)
            return
        wanted = reconciling.retention_of(state.running)
        if state.changes <= CHANGES:
            yield "the coordinator crashes", state._replace(running=None)
        if state.log.policy == wanted.policy and wanted not in state.ages:
            yield "it sends the age", state._replace(ages=(*state.ages, wanted))
        if state.log == wanted:
            yield "it writes the record", state._replace(record=state.running, running=None)

    def _begin(self, state: State, age_s: int | None) -> State:
        record = state.record
        wanted = replace(record, retention_age_s=age_s)
        if self.needs_mark(record, wanted):
            # A change of the age alone has only one step.
            ((shown, _),) = self.steps_of(record, wanted)
            record = reconciling.unsettled(shown, 0)
        running = replace(record, retention_age_s=age_s, is_policy_unsettled=False)
        policies = (*state.policies, reconciling.retention_of(running))
        return state._replace(
            record=record, running=running, policies=policies, changes=state.changes + 1
        )

    def _leader(self, state: State) -> Iterator[tuple[str, State]]:
        log, fold = state.log, Fold()
        fold.vchannels[VCID] = Vchannel(name="t", seq=0, tick=0, retention_age_s=log.age_s)
        fold.policies.set(VCID, log.policy)
        for _, policy in state.policies:
            if isinstance(orders.judge_policy(fold, VCID, policy), orders.Write):
                yield "a policy arrives", state._replace(log=log._replace(policy=policy))
        for age_s, policy in state.ages:
            version = policy.version if self.sends_version else None
            judged = orders.judge_keep(fold, VCID, Keep(retention_age_s=age_s), version)
            if isinstance(judged, orders.Write):
                yield "an age arrives", state._replace(log=log._replace(age_s=age_s))


def is_settled(_model: SettlingModel, state: State) -> bool:
    """Return whether no change or repair is left to do."""
    return state.running is None and not state.record.is_policy_unsettled
