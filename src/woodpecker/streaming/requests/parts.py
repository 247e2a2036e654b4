"""The requests that move the objects of snapshots. Any streaming node answers them (PartService).

Both may be repeated. They are refused with LATER while a quota's rate is used up, with GONE if the
channel was deleted, and with NOT_FOUND if the replica was.
"""

from typing import TYPE_CHECKING

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.requests.base import Request, Service, declare
from woodpecker.streaming.requests.replicas import ReplicaRef


@dataclass(frozen=True, slots=True, kw_only=True)
class PartStored:
    """It is stored, unless ``no_room`` says why a disk cannot take the snapshot."""

    no_room: str = ""


if TYPE_CHECKING:
    Bytes = bytes | memoryview
else:
    Bytes = bytes  # msgspec decodes no union of the two


@declare(Service.HANDLER, needs=Action.MANAGE_REPLICAS, channel="replica.channel")
@dataclass(frozen=True, slots=True, kw_only=True)
class PutPart(Request[PartStored]):
    """Stores an object of at most 4 MiB. It needs ``save``. Refused: CONDITION if its save has ended.

    Attributes:
        prefix: that of the folder in ``SaveBegun``.
        part: the object's name in that folder.
        left_bytes, whole_bytes: what the save will store at least, from here on and in all.
    """

    replica: ReplicaRef
    prefix: str
    part: str
    left_bytes: int = 0
    whole_bytes: int = 0
    data: Bytes = b""


@dataclass(frozen=True, slots=True, kw_only=True)
class PartData:
    """The bytes, which are fewer at the object's end."""

    is_missing: bool = False
    data: Bytes = b""


@declare(Service.HANDLER, needs=Action.READ, channel="replica.channel")
@dataclass(frozen=True, slots=True, kw_only=True)
class GetPart(Request[PartData]):
    """Reads at most 4 MiB of an object in the folder of a head. It needs ``read``.

    The folder may also be in a user's ``log``, if that is in the service's store.
    """

    replica: ReplicaRef
    prefix: str
    part: str
    start: int = 0
    length: int = 0
    log: str = ""
