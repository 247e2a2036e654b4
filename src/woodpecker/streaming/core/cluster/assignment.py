"""The pure state machine that assigns one pchannel to a node, and later to the next one.

``step`` returns the next action. Its inputs are the durable record, the reports of the nodes, and a
small memory that is empty in every new coordinator. It is called again after each action and
whenever something changes, so the next call repairs a crash at any point.

    UNASSIGNED -> ASSIGNING(term + 1) -> ASSIGNED(same term)
    ASSIGNING or ASSIGNED, when the leader is lost -> ASSIGNING(term + 1)

* The record is written **before** any node is notified. ``Ask`` and ``Release`` refer only to what
  the record shows.
* A planned move lets the new leader load first, then releases the old one, and then asks the new
  one to serve. An unplanned move asks at once, because fencing the log needs nobody's consent.
* An opening that makes progress has no deadline. If it stalls for ``open_stall_ms``, the pchannel
  goes to another node.
* A leader that has tried to split its log never resumes, so its node gets the next term [C204].
* After three failed openings in a row, the attempts are spaced by pauses that grow to a minute.
"""

from collections.abc import Callable, Collection
from dataclasses import replace

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.text import counted
from woodpecker.streaming.core.cluster.fleet import NodeHealth
from woodpecker.streaming.core.cluster.owner import STOPPED_FOR_SPLIT, WRITER_ENDED, SplitState
from woodpecker.streaming.core.records import Assignment, Owner, PchannelRecord
from woodpecker.streaming.frames import MapEntry, PchannelStatus

FORMER_COUNT = 4
ASK_AGAIN_MS = 1_000.0
RELEASE_AGAIN_MS = 1_000.0
SICK_RELEASE_MS = 1_000.0  # a sick leader closes its log at once, or not at all
STEADY_MS = 60_000.0  # served for so long: the failures before are forgotten
FREE_FAILURES = 2  # in a row, before a pause
PAUSE_FIRST_MS = 2_000.0
PAUSE_LIMIT_MS = 60_000.0

SERVING = "serving"
HOLDING = ("opening", "replaying", "serving", "closing")
ENDED = ("closing", "closed", "failed")
A_FIT_NODE = "a node that may serve it"


@dataclass(frozen=True, slots=True, kw_only=True)
class Timing:
    """The timeouts of the state machine, in milliseconds."""

    session_ttl_ms: float
    release_timeout_ms: float
    open_stall_ms: float


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeLife:
    """One incarnation of a node, and its address."""

    node: str
    incarnation: str
    address: str


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnerObservation:
    """What the coordinator knows about one present or former leader of this pchannel.

    Attributes:
        status: that incarnation's newest report on the pchannel. It is None if the node does not
            have the pchannel or has never reported.
        is_sick: whether its member has been judged sick.
        is_stopping: whether it has said that it is shutting down.
    """

    standing: NodeHealth
    is_heard: bool
    status: PchannelStatus | None = None
    is_sick: bool = False
    is_stopping: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    """The current observations that matter for one pchannel.

    Attributes:
        choose: returns the eligible node, other than the given ones, on which the pchannel adds the
            least load, or None if there is none.
        others: the responding nodes that hold the pchannel, with the terms that they report. The
            leader may be among them.
        leave: whether the pchannel should leave its node, which is draining or sick.
        move_to: the node to which a move was requested.
        is_reported: whether a client could not use the leader at the record's term.
        ancestors_term: the highest term of the logs that this one was split from.
    """

    now_ms: float
    epoch: int
    owner: OwnerObservation | None
    formers: tuple[OwnerObservation, ...]
    choose: Callable[[Collection[str]], NodeLife | None]
    others: tuple[Owner, ...] = ()
    leave: bool = False
    move_to: NodeLife | None = None
    is_reported: bool = False
    ancestors_term: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Memory:
    """What a coordinator remembers about one pchannel between steps.

    A time is None if the event has not happened in this term.
    """

    term: int = -1
    moved_ms: float = 0.0  # the opening last moved, or the term was first seen
    progress: tuple[str, int, int, str] | None = None
    served_ms: float | None = None  # it was first seen serving
    asked_ms: float | None = None
    released_ms: float | None = None  # the former owners were first released
    released_again_ms: float = 0.0
    has_failed: bool = False  # this term was counted as a failure
    failures: int = 0  # openings in a row; outlives the term
    retry_ms: float = 0.0  # no new term for an opening that failed before
    reason: str = ""  # of the newest failure


@dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    """The action of writing this record by compare-and-swap."""

    record: PchannelRecord


@dataclass(frozen=True, slots=True, kw_only=True)
class Ask:
    """The action of asking the node that the record names to serve the pchannel."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    """The action of asking these nodes to release the pchannel, without waiting for responses."""

    owners: tuple[Owner, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Reread:
    """The action of reloading the record, because a node knows of a newer one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wait:
    """There is nothing to do until something changes, or until ``until_ms``.

    ``whom`` tells an operator what the pchannel is waiting for.
    """

    whom: str = ""
    until_ms: float | None = None


Act = Write | Ask | Release | Reread | Wait


def step(record: PchannelRecord, memory: Memory, view: View, timing: Timing) -> tuple[Memory, Act]:
    """What to do next, and what to remember once it is being done."""
    if view.owner is not None and view.owner.is_stopping:
        view = replace(view, leave=True)
    memory = _observed(record, memory, view)
    owner = view.owner
    if record.owner is None or owner is None:
        return memory, _assign_anew(record, view, avoid=(), whom=A_FIT_NODE)
    lost = _if_lost(record, owner, view)
    if lost is not None:
        return memory, lost
    status = owner.status
    if status is not None and status.term == record.term:
        if status.state == SERVING:
            return _served(record, memory, status, view)
        if status.state in ENDED:
            return memory, _after_end(record, memory, status, view)
        target = view.choose((record.owner.node,)) if view.leave else None
        if target is not None:
            return memory, Write(record=assigned_to(record, target, view))
    if _stands_still(memory, owner, view, timing):
        memory = _failed(memory, view, "the opening stands still")
        return memory, _elsewhere(record, memory, view)
    return _opening(record, memory, view, timing)


def _if_lost(record: PchannelRecord, owner: OwnerObservation, view: View) -> Act | None:
    """Return what to do if the owner cannot serve this term or is in doubt, and otherwise None."""
    assert record.owner is not None
    if owner.standing is NodeHealth.GONE:
        return _assign_anew(record, view, avoid=(), whom=A_FIT_NODE)
    if (view.is_reported or owner.is_sick) and not owner.is_heard:
        return _assign_anew(record, view, avoid=(record.owner.node,), whom="another node")
    if owner.standing is NodeHealth.UNSURE:
        return Wait(whom=f"a report from node {record.owner.node}")
    if owner.status is not None and owner.status.term > record.term:
        return Reread()
    if owner.is_stopping and (owner.status is None or owner.status.term < record.term):
        # It would refuse this term.
        return _assign_anew(record, view, avoid=(record.owner.node,), whom=A_FIT_NODE)
    return None


def assigned_to(record: PchannelRecord, target: NodeLife, view: View) -> PchannelRecord:
    """The record with its next term; whoever may still hold it is remembered."""
    # Forwarded producers give their positions an ancestor's term. If the log has just lost their
    # messages, its fork must lie above those terms too [C212].
    term = max(record.term, view.ancestors_term) + 1
    return replace(
        record,
        term=term,
        state=Assignment.ASSIGNING,
        owner=Owner(
            node=target.node, incarnation=target.incarnation, address=target.address, term=term
        ),
        epoch=view.epoch,
        former=_former(record, view),
    )


def shown(record: PchannelRecord, memory: Memory, view: View) -> MapEntry:
    """What clients are told: the old owner of a planned move until it is released, or the new one serves."""
    owner = record.owner
    if owner is None:
        return MapEntry(pchannel=record.name, term=record.term)
    serving = record.state is Assignment.ASSIGNED
    status = None if view.owner is None else view.owner.status
    if status is not None and status.term == record.term:
        serving = is_admitting(status)
    if record.state is Assignment.ASSIGNING and memory.released_ms is None and not serving:
        for former, sight in zip(record.former, view.formers, strict=True):
            if _serves(former, sight):
                return _entry(record.name, former, serving=True)
    return _entry(record.name, owner, serving=serving)


def is_admitting(status: PchannelStatus | None) -> bool:
    """Return whether a leader reports that it accepts requests."""
    if status is None:
        return False
    return status.state == SERVING and status.split_state not in STOPPED_FOR_SPLIT


def _entry(name: str, owner: Owner, *, serving: bool) -> MapEntry:
    return MapEntry(
        pchannel=name,
        term=owner.term,
        node=owner.node,
        incarnation=owner.incarnation,
        address=owner.address,
        serving=serving,
    )


# --- what a term has come to ---


def _observed(record: PchannelRecord, memory: Memory, view: View) -> Memory:
    """Return the memory after an observation. A new term resets it, except for its failures."""
    now_ms = view.now_ms
    if memory.term != record.term:
        memory = Memory(
            term=record.term,
            moved_ms=now_ms,
            failures=memory.failures,
            retry_ms=memory.retry_ms,
            reason=memory.reason,
        )
    status = None if view.owner is None else view.owner.status
    if status is None or status.term != record.term:
        return memory
    progress = (status.state, status.done_bytes, status.total_bytes, status.reason)
    if progress != memory.progress:
        memory = replace(memory, progress=progress, moved_ms=now_ms)
    if _is_failure(record, status, view):
        return _failed(replace(memory, served_ms=None), view, status.reason or WRITER_ENDED)
    if status.state != SERVING:
        return replace(memory, served_ms=None)
    if memory.served_ms is None:
        return replace(memory, served_ms=now_ms)
    if memory.failures and now_ms - memory.served_ms >= STEADY_MS:
        return replace(memory, failures=0, retry_ms=0.0, reason="")
    return memory


def _is_failure(record: PchannelRecord, status: PchannelStatus, view: View) -> bool:
    """Return whether the leader has ended its term, or is ending it, without being asked to."""
    if status.state == "closing" and not view.leave:
        # A serving leader that closes without a reason is shutting down.
        return bool(status.reason) or record.state is Assignment.ASSIGNING
    return status.state == "failed" or (status.state == "closed" and not view.leave)


def _failed(memory: Memory, view: View, reason: str) -> Memory:
    """One more failure, counted once in a term."""
    if memory.has_failed:
        return memory
    failures = memory.failures + 1
    pause_ms = 0.0
    if failures > FREE_FAILURES:
        doubled = 2.0 ** min(failures - FREE_FAILURES - 1, 10)
        pause_ms = min(PAUSE_LIMIT_MS, PAUSE_FIRST_MS * doubled)
    return replace(
        memory,
        has_failed=True,
        failures=failures,
        retry_ms=view.now_ms + pause_ms,
        reason=reason,
    )


def _stands_still(memory: Memory, owner: OwnerObservation, view: View, timing: Timing) -> bool:
    """Whether an opening has not moved for too long; one that cannot be heard has less patience."""
    if memory.served_ms is not None or (memory.asked_ms is None and memory.progress is None):
        return False
    limit_ms = timing.open_stall_ms if owner.is_heard else timing.session_ttl_ms
    return view.now_ms - memory.moved_ms >= limit_ms


# --- what follows ---


def _assign_anew(
    record: PchannelRecord, view: View, *, avoid: Collection[str], whom: str
) -> Write | Wait:
    """The next term on a fit node; with none, a record that says so."""
    target = view.choose(avoid)
    if target is not None:
        return Write(record=assigned_to(record, target, view))
    is_gone = view.owner is not None and view.owner.standing is NodeHealth.GONE
    if record.owner is not None and is_gone:
        unassigned = replace(
            record,
            state=Assignment.UNASSIGNED,
            owner=None,
            epoch=view.epoch,
            former=_former(record, view),
        )
        return Write(record=unassigned)
    return Wait(whom=whom)


def _elsewhere(record: PchannelRecord, memory: Memory, view: View) -> Act:
    """After a failure: the next term, rather on another node, and not before the pause is over."""
    assert record.owner is not None
    # The failures of a sick owner say nothing about the log.
    is_rescued = view.owner is not None and view.owner.is_sick and view.leave
    if view.now_ms < memory.retry_ms and not is_rescued:
        return Wait(
            whom=f"a pause after {counted(memory.failures, 'failure')}", until_ms=memory.retry_ms
        )
    target = view.choose((record.owner.node,)) or view.choose(())
    if target is None:
        return Wait(whom=A_FIT_NODE)
    return Write(record=assigned_to(record, target, view))


def _after_end(record: PchannelRecord, memory: Memory, status: PchannelStatus, view: View) -> Act:
    """The owner has ended this term, or is about to."""
    assert record.owner is not None
    if status.state != "closing" or (memory.has_failed and view.now_ms < memory.retry_ms):
        return _elsewhere(record, memory, view)
    return _assign_anew(record, view, avoid=(record.owner.node,), whom="another node")


def _served(
    record: PchannelRecord, memory: Memory, status: PchannelStatus, view: View
) -> tuple[Memory, Act]:
    """The owner serves: write that down, see the former ones off, then do what is wanted of it."""
    assert record.owner is not None
    former = _former(record, view, owner_too=False)
    if record.state is Assignment.ASSIGNING or former != record.former:
        assigned = replace(
            record, state=Assignment.ASSIGNED, former=former, epoch=max(record.epoch, view.epoch)
        )
        return memory, Write(record=assigned)
    target = view.choose((record.owner.node,)) if view.leave else view.move_to
    if target is None and status.split_state == SplitState.OVER:
        owner = record.owner
        target = NodeLife(node=owner.node, incarnation=owner.incarnation, address=owner.address)
    if target is not None:
        return memory, Write(record=assigned_to(record, target, view))
    holders = (*_holders(record, view), *_strays(record, view))
    again_ms = memory.released_again_ms + RELEASE_AGAIN_MS
    if holders and view.now_ms >= again_ms:
        return replace(memory, released_again_ms=view.now_ms), Release(owners=holders)
    if view.leave:
        return memory, Wait(whom="another node")
    return memory, Wait(until_ms=again_ms if holders else None)


def _opening(
    record: PchannelRecord, memory: Memory, view: View, timing: Timing
) -> tuple[Memory, Act]:
    """Not yet serving: former owners first, as far as they can be asked, then the new one."""
    assert record.owner is not None and view.owner is not None
    now_ms, whom = view.now_ms, f"node {record.owner.node} to serve"
    if record.state is Assignment.ASSIGNED and not view.owner.is_heard:
        return memory, Wait(whom=f"a report from node {record.owner.node}")
    if memory.asked_ms is None:
        memory, first = _formers_first(record, memory, view, timing)
        if first is not None:
            return memory, first
    status = view.owner.status
    is_known = status is not None and status.term == record.term and status.state in HOLDING
    if is_known and view.owner.is_heard:
        return memory, Wait(whom=whom, until_ms=memory.moved_ms + timing.open_stall_ms)
    if memory.asked_ms is not None and now_ms < memory.asked_ms + ASK_AGAIN_MS:
        return memory, Wait(whom=whom, until_ms=memory.asked_ms + ASK_AGAIN_MS)
    moved_ms = now_ms if memory.asked_ms is None else memory.moved_ms
    return replace(memory, asked_ms=now_ms, moved_ms=moved_ms), Ask()


def _formers_first(
    record: PchannelRecord, memory: Memory, view: View, timing: Timing
) -> tuple[Memory, Act | None]:
    """What is to be done with the former owners before the new one is asked; None: nothing any more."""
    holders, now_ms = _holders(record, view), view.now_ms
    if not holders:
        return memory, None
    since_ms = now_ms if memory.released_ms is None else memory.released_ms
    until_ms = since_ms + timing.release_timeout_ms
    if any(former.is_sick for former in view.formers):
        until_ms = min(until_ms, since_ms + SICK_RELEASE_MS)
    if now_ms >= until_ms and memory.released_ms is not None:
        return memory, None
    again_ms = memory.released_again_ms + RELEASE_AGAIN_MS
    if memory.released_ms is None or now_ms >= again_ms:
        memory = replace(memory, released_ms=since_ms, released_again_ms=now_ms)
        return memory, Release(owners=holders)
    whom = f"node {', '.join(owner.node for owner in holders)} to give it up"
    return memory, Wait(whom=whom, until_ms=min(until_ms, again_ms))


# --- former owners ---


def _holds(owner: Owner, sight: OwnerObservation) -> bool:
    """Whether a former owner says that it still has the pchannel."""
    status = sight.status
    if sight.standing is NodeHealth.GONE or not sight.is_heard or status is None:
        return False
    return status.term <= owner.term and status.state in HOLDING


def _serves(owner: Owner, sight: OwnerObservation) -> bool:
    return _holds(owner, sight) and is_admitting(sight.status)


def _holders(record: PchannelRecord, view: View) -> tuple[Owner, ...]:
    pairs = zip(record.former, view.formers, strict=True)
    return tuple(owner for owner, sight in pairs if _holds(owner, sight))


def _strays(record: PchannelRecord, view: View) -> tuple[Owner, ...]:
    """Owners of older terms that the record knows no more.

    One that was taken for gone, and is not: with nothing to write it never meets the fence, and would hold the
    pchannel for ever.
    """
    known = {(owner.node, owner.incarnation) for owner in record.former}
    return tuple(
        other
        for other in view.others
        if other.term < record.term and (other.node, other.incarnation) not in known
    )


def _former(record: PchannelRecord, view: View, *, owner_too: bool = True) -> tuple[Owner, ...]:
    """Former owners, newest first, that are not known to be gone or to have given it up."""
    pairs = list(zip(record.former, view.formers, strict=True))
    if owner_too and record.owner is not None and view.owner is not None:
        pairs.insert(0, (record.owner, view.owner))
    kept = [
        owner
        for owner, sight in pairs
        if sight.standing is not NodeHealth.GONE
        and not (sight.is_heard and not _holds(owner, sight))
    ]
    return tuple(kept[:FORMER_COUNT])
