"""The keys of notes, the small objects that keep in the bucket what a log's data does not show.

A note holds a manifest without segments. Those of a deletion and of a journal are empty. A log's notes
sort after its sealed objects, so that one listing finds both. Older versions ignore them.
"""

import re
from typing import NamedTuple

import msgspec

from woodpecker.log.formats import keys
from woodpecker.log.formats.records import digest_of
from woodpecker.log.rules.manifest import Manifest, Member

NAMES = "names/"
ANCHOR, MOVED, IMPORTED, DELETED = "anchor", "moved", "imported", "deleted"
OPTIONS = "options"
JOURNALS = "journals/"
ALL_JOURNALS = "journals/!complete"

_NAME = re.compile(r"names/[0-9a-f]{2}/[0-9a-f]{32}-([0-9a-f]{32})\Z")
_NOTE = re.compile(
    r"[0-9a-f]{32}/sealed/note-"
    r"(anchor-([0-9]{12})-([0-9]{20})|moved-[a-z]+-[0-9a-f]{32}|imported|deleted|"
    r"options-([0-9]{12})-([0-9a-f]{32}))\Z"
)


class NoteKey(NamedTuple):
    """A note under a log's id. An anchor has a segment and a seq, and options have the rest."""

    key: str
    kind: str
    first_segment: int
    seq: int
    number: int = 0
    digest: str = ""


def name_prefix(name: str) -> str:
    """Return the key of a name's note, without the log's id that follows."""
    digest = digest_of(name.encode())
    return f"{NAMES}{digest[:2]}/{digest}-"


def named_log(key: str) -> str | None:
    """Return the log id in the key of a name's note, or None for any other key."""
    found = _NAME.match(key)
    return None if found is None else found[1]


def plain(log_id: str, kind: str) -> str:
    """Return the key of the note of an import or a deletion."""
    return f"{keys.sealed_prefix(log_id)}note-{kind}"


def anchor(manifest: Manifest) -> str:
    """Return the key of the note of this manifest's anchor."""
    at = manifest.anchor
    return f"{plain(manifest.log_id, ANCHOR)}-{at.first_segment:012}-{at.seq:020}"


def moved(manifest: Manifest) -> str:
    """Return the key of the note of this manifest's mode and storage."""
    storage = digest_of(manifest.storages[manifest.storage].encode())
    return f"{plain(manifest.log_id, MOVED)}-{manifest.options.mode}-{storage}"


def options_digest(manifest: Manifest) -> str:
    """Return the digest of a log's options and its current storage."""
    return digest_of(msgspec.json.encode((manifest.options, manifest.storages[manifest.storage])))


def options(manifest: Manifest, number: int) -> str:
    """Return the key of a note of this manifest's options. A later note has a higher number."""
    return f"{plain(manifest.log_id, OPTIONS)}-{number:012}-{options_digest(manifest)}"


def journal(member: Member) -> str:
    """Return the key of the note of a journal."""
    return f"{JOURNALS}{member.node}/{member.incarnation}"


def noted_journal(key: str) -> Member | None:
    """Return the journal in a key under ``JOURNALS``, or None if that is not a note."""
    node, _, incarnation = key.removeprefix(JOURNALS).rpartition("/")
    return Member(node=node, incarnation=incarnation) if node and incarnation else None


def parse(key: str) -> NoteKey | None:
    """Parse the key of a note under a log's id, or return None for any other key."""
    found = _NOTE.match(key)
    if found is None:
        return None
    segment, seq, number = (int(digits or 0) for digits in found.group(2, 3, 4))
    return NoteKey(key, found[1].partition("-")[0], segment, seq, number, found[5] or "")
