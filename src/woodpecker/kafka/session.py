"""What a connection remembers: who the client is, and the order of its producers."""

from __future__ import annotations

from dataclasses import dataclass, field

from woodpecker.kafka.ports import Connection
from woodpecker.streaming.auth.authorizer import Principal, ScramLogin


@dataclass(slots=True, kw_only=True)
class Session:
    """One connection of a client.

    Attributes:
        listener: name of the address by which it came in; it is told the others of that name.
        host: the client's address.
        client: what it calls itself.
        version: of the request that is beginning; they begin one after the other.
        too_large: why the records of that request were discarded; "": they were not.
        caller: who logged in; None: nobody yet, and nobody need to while the service has no users.
        is_private: nobody can listen.
        mechanism, scram: of a login on its way.
        is_bare: the messages of that login come without a header, as after version 0 of SaslHandshake.
        certified: the common names in the client's certificate, if it was asked for one.
        producers: what the log remembers of this connection.
        early: by topic, partition and producer, epoch and sequence of the first batch that came before the
            partition was served here, and until when later ones wait for it.
    """

    listener: str
    host: str
    client: str = ""
    version: int = 0
    too_large: str = ""
    principal: Principal | None = None
    is_private: bool = False
    mechanism: str = ""
    scram: ScramLogin | None = None
    is_bare: bool = False
    certified: tuple[str, ...] = ()
    producers: Connection = field(default_factory=Connection)
    early: dict[tuple[str, int, int], tuple[int, int, float]] = field(default_factory=dict)
