"""The versions of records in etcd, which stay distinct when a restored cluster repeats revisions.

A version is a revision and a digest of the value. A transaction compares only the revision, so a
version that was last seen longer ago than a restore takes must first be read again.
"""

from collections import OrderedDict

from woodpecker.log.formats.records import digest_of
from woodpecker.log.rules.staleness import RESTORE_MS

# A version that has been forgotten only costs a read.
REMEMBERED_VERSIONS = 16_384


class SeenVersions:
    """Remembers when the cluster last showed each version."""

    def __init__(self) -> None:
        self._asked_ms: OrderedDict[str, float] = OrderedDict()

    def add(self, revision: int, value: bytes, asked_ms: float) -> str:
        """Return the version in the reply to a request that began at ``asked_ms``."""
        version = f"{revision}-{digest_of(value)[:16]}"
        self._asked_ms[version] = asked_ms
        self._asked_ms.move_to_end(version)
        if len(self._asked_ms) > REMEMBERED_VERSIONS:
            self._asked_ms.popitem(last=False)
        return version

    def is_safe_until(self, version: str, until_ms: float) -> bool:
        """Whether no restore can give the version's revision to another value before that time."""
        return version in self._asked_ms and until_ms - self._asked_ms[version] < RESTORE_MS


def revision_of(version: str) -> int:
    """Return the revision of a version or, for any other text, -1, which no key has."""
    number = version.partition("-")[0]
    return int(number) if number.isdecimal() and len(number) < 19 and int(number) > 0 else -1
