"""Checks the values in the requests about replicas. Every check raises InvalidRequest."""

from dataclasses import replace

from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.ids import MAX_NAME_CHARS, check_name
from woodpecker.log.rules.snapshots import OBJECT_PREFIX
from woodpecker.streaming.core.records import MOST_PARTITIONS
from woodpecker.streaming.core.replicas import names
from woodpecker.streaming.core.replicas.records import (
    FILES,
    MOST_OBJECTS,
    MOST_ROOT_BYTES,
    MOST_SNAPSHOTS,
    MOST_TEXT_CHARS,
    STREAM,
    KeepOptions,
)
from woodpecker.streaming.requests import replicas as requests
from woodpecker.streaming.requests.adoption import AdoptSnapshots

MOST_SESSION_CHARS = MOST_DIGEST_CHARS = 64
MOST_ERROR_CHARS = 1_000
MOST_OFFERED = 1_000
MOST_BOOKMARK_CHARS = 256 << 10


def check_ref(ref: requests.ReplicaRef) -> None:
    """Check the name of a replica."""
    check_name(ref.name, "replica")


def check_session(session: str) -> None:
    """Check the name of a session."""
    if len(check_name(session, "session")) > MOST_SESSION_CHARS:
        raise InvalidRequest(f"a session's name may have at most {MOST_SESSION_CHARS} characters")


def check_keep(keep: KeepOptions) -> None:
    """Check what a replica wants to keep."""
    if keep.snapshots is not None and not 1 <= keep.snapshots <= MOST_SNAPSHOTS:
        raise InvalidRequest(f"keep_snapshots={keep.snapshots}: give 1 to {MOST_SNAPSHOTS}")
    if keep.history_s is not None and keep.history_s < 0:
        raise InvalidRequest(f"keep_history_s={keep.history_s}: give 0 or more")


def check_beginning(request: requests.BeginSave) -> None:
    """Check the request for a save."""
    check_session(request.session)
    check_keep(request.keep)


def check_finish(request: requests.FinishSave) -> None:
    """Check the description of a new snapshot."""
    sizes = (
        ("objects", len(request.objects), MOST_OBJECTS),
        ("bytes in its root", len(request.root), MOST_ROOT_BYTES),
        ("partitions", len(request.positions), MOST_PARTITIONS),
    )
    for what, count, most in sizes:
        if count > most:
            raise InvalidRequest(f"a snapshot may have at most {most:,} {what}, not {count:,}")
    if request.form not in (STREAM, FILES):
        raise InvalidRequest(f"a snapshot's form is {STREAM!r} or {FILES!r}")
    numbers = (min(at.seq, at.index, *at.tombstones_end) for at in request.positions)
    if min(request.size, request.messages, *numbers, *(obj.size for obj in request.objects)) < 0:
        raise InvalidRequest("a snapshot's sizes and positions cannot be negative")
    if any(len(obj.digest) > MOST_DIGEST_CHARS for obj in request.objects):
        raise InvalidRequest(f"a digest may have at most {MOST_DIGEST_CHARS} characters")


def check_adoption(request: AdoptSnapshots) -> None:
    """Check the description of the snapshots of 0.6.0."""
    check_name(request.old_name, "replica")
    check_name(request.log)
    if len(request.heads) > MOST_OFFERED:
        raise InvalidRequest(f"at most {MOST_OFFERED:,} snapshots can be offered for adoption")
    for head in request.heads:
        number, token, prefix = head.number, head.token, head.folder.prefix
        is_named = 0 < number < 1 << 62 and names.number_of("", names.part_name(number, token, 0))
        if not (is_named and prefix.startswith(OBJECT_PREFIX) and len(prefix) < 2 * MAX_NAME_CHARS):
            raise InvalidRequest("a snapshot of 0.6.0 has another number, token or folder")
        described = requests.FinishSave(
            replica=request.replica,
            number=number,
            token=token,
            positions=head.positions,
            messages=head.messages,
            size=head.size,
            objects=head.objects,
            root=head.root,
        )
        check_finish(described)


def check_reports(request: requests.ReportReplicas) -> None:
    """Check the reports of a client."""
    if len(request.reports) > requests.MOST_REPORTS:
        raise InvalidRequest(f"send at most {requests.MOST_REPORTS:,} reports in one request")
    for report in request.reports:
        check_session(report.session)
        check_ref(report.replica)


def bounded(report: requests.ReplicaReport) -> requests.ReplicaReport:
    """Return a report whose texts are short enough to remember."""
    return replace(
        report,
        node=report.node[:MOST_TEXT_CHARS],
        state=report.state[:MOST_TEXT_CHARS],
        bookmark=report.bookmark if len(report.bookmark) <= MOST_BOOKMARK_CHARS else "",
        error=report.error[:MOST_ERROR_CHARS],
        loading=report.loading[:MAX_NAME_CHARS],
    )
