"""Decides which of several sets of metadata belongs to a store. All of them have its marker.

[C583] A repair that adopts empty or other metadata gives it a higher *generation*, and then notes
that in the bucket. Metadata of a lower generation is refused from then on. Metadata of another kind
or prefix than the noted ones is adopted only if the operator says so.
"""

from collections.abc import Collection
from typing import NamedTuple

from woodpecker.base.lazy_dataclasses import dataclass


class Generation(NamedTuple):
    """The token decides between two repairs that have chosen the same number."""

    number: int = 0
    token: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pairing:
    """Where a store's metadata is. Both URLs are empty if the store keeps it itself.

    Attributes:
        objects: the store's URL, which tells the original from a copy that has the same notes.
    """

    metadata: str
    objects: str

    @property
    def kind_and_prefix(self) -> tuple[str, str]:
        """The metadata's URL without its hosts, which may change after a real loss."""
        kind, _, rest = self.metadata.partition("://")
        return kind, rest.partition("/")[2]


IN_STORE = Pairing(metadata="", objects="")


def is_replaced(own: Generation, noted: Generation) -> bool:
    """Whether a repair has replaced this metadata. Read ``own`` after ``noted``."""
    return own < noted


def is_familiar(given: Pairing, noted: Collection[Pairing]) -> bool:
    """Whether a repair may adopt metadata without being told to. Older versions noted nothing."""
    return not noted or any(pairing.kind_and_prefix == given.kind_and_prefix for pairing in noted)
