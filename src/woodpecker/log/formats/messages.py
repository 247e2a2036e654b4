"""The messages between clients and LogStore nodes. ``frames.py`` encodes them.

Each is a MessagePack array that starts with its tag. Later versions add fields at the end, with
defaults that keep the old behaviour, and receivers ignore unknown fields. Blocks and other bulk
data follow the message as its *payload*.

A request gets exactly one reply, either of the type that its docstring names or
``RefusedReply``. Only ``Advance`` gets none. Replies come in any order, and are lost if the
connection breaks. Any request may then be repeated, because a node recognizes what it already has.
Never send a different block under a number that was sent before.
"""

import msgspec

from woodpecker.log.rules.ids import NO_BLOCK
from woodpecker.log.rules.manifest import End
from woodpecker.log.rules.proofs import Proof
from woodpecker.log.rules.segment_copy import CopyVerdict, Target, Tip

WIRE_VERSION = 1


class Message(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """Base of all messages. ``msgspec`` decodes tuples, bytes and nested frozen dataclasses."""


# --- on a new connection, in this order ---


class Challenge(Message, frozen=True, tag="challenge"):
    """The node's first message. It asks for proof of the secret, unless ``auth`` is ``none``."""

    versions: tuple[int, int]  # lowest and highest wire version spoken
    auth: str  # "none" | "secret"
    nonce: bytes  # 32 random bytes


class Hello(Message, frozen=True, tag="hello"):
    """The client's response to Challenge. The reply is Welcome."""

    version: int
    client: str  # the client's host and pid, for display
    nonce: bytes  # 32 random bytes
    proof: bytes = b""  # HMAC-SHA256(secret, "client" + nonce of the node + nonce of the client)
    others: list[bytes] = []  # the same proof with each older secret that is still valid


class Welcome(Message, frozen=True, tag="welcome"):
    """The node accepts the client. The URLs contain no credentials."""

    node: str
    incarnation: str  # 32 hex digits
    store_id: str
    storage_url: str
    metadata_url: str
    zone: str = ""
    proof: bytes = b""  # HMAC-SHA256(secret, "node" + nonce of the client + nonce of the node)
    max_payload_bytes: int = 0


# --- writers ---


class Append(Message, frozen=True, tag="append"):
    """Stores the block in the payload. The reply is Appended, once it is synced."""

    target: Target
    name: str  # the log's name, by which the node finds its manifest
    lac: int = NO_BLOCK  # last confirmed block of the segment


class Advance(Message, frozen=True, tag="advance"):
    """Reports a new LAC that no block carries. It has no reply, and losing it does no harm."""

    target: Target
    lac: int


class Appended(Message, frozen=True, tag="appended"):
    """Block ``number`` and all before it are on the disk of the node."""

    number: int
    pressure: int = 0  # 0 fine, 1 soft watermark: seal early, slow down, 2 hard: refuses blocks


# --- taking over ---


class Fence(Message, frozen=True, tag="fence"):
    """Fences the segment on this node. The reply is Voted."""

    target: Target
    name: str
    epoch: int  # the epoch of the takeover
    token: str
    reason: str = ""


class Voted(Message, frozen=True, tag="voted"):
    """The last block of a fenced copy, which is only a lower bound unless ``complete``.

    ``size_bytes`` is the stored size of its blocks, and ``lac`` the last LAC that it was sent.
    """

    tip: Tip | None
    complete: bool
    size_bytes: int = 0
    lac: int = NO_BLOCK


class Repair(Message, frozen=True, tag="repair"):
    """Stores the block in the payload, at or before the recovered ``end``. The reply is Stored."""

    target: Target
    name: str
    end: int


class Stored(Message, frozen=True, tag="stored"):
    """The repaired block and all before it are on the disk."""

    number: int


class Upload(Message, frozen=True, tag="upload"):
    """Asks the node to write the segment's sealed object up to ``end``. The reply is Done.

    A recovery sends this if too few nodes can hold the blocks, so the segment may still be OPEN.
    The node reads the manifest itself.
    """

    target: Target
    name: str
    end: End


# --- readers ---


class Read(Message, frozen=True, tag="read"):
    """Reads blocks in order. The reply is Blocks.

    Attributes:
        first: the number of the first block, or NO_BLOCK to start at ``seq``.
        seq: selects the first block that starts at or ends after it. The segment's base seq
            therefore selects block 0.
        limit: the last block to return, given by a recovery or by a reader that knows the end E
            from the manifest. None means the LAC.
        max_bytes: the size limit, but at least one block is sent if there is one. With 0, the reply
            has no blocks.
        wait_ms: how long to wait if no block is visible yet.
        facts_only: return only blocks that change the register.
    """

    target: Target
    first: int = NO_BLOCK
    seq: int = 0
    limit: int | None = None
    max_bytes: int = 0
    wait_ms: int = 0
    facts_only: bool = False


class Blocks(Message, frozen=True, tag="blocks"):
    """Carries concatenated blocks as its payload. ``sizes`` has their sizes in bytes.

    ``last`` is the last block that is visible on this node, and ``visible`` the seq after it. That
    is None if there is no block yet or the node has no such copy. A short reply says nothing about
    the segment's end.
    """

    first: int
    sizes: tuple[int, ...]
    last: int
    visible: int | None
    is_fenced: bool = False


class Find(Message, frozen=True, tag="find"):
    """Looks for the first block with an entry at or after a time. The reply is Found.

    The search ends at block ``limit``, or at the LAC if that is None.
    """

    target: Target
    timestamp_us: int
    limit: int | None = None


class Found(Message, frozen=True, tag="found"):
    """The number of the block that was found, or NO_BLOCK."""

    number: int


class GetObject(Message, frozen=True, tag="get_object"):
    """Reads a sealed object, page or register for a client without access to the store.

    The reply is Object.

    ``storage`` as in the manifest ("" is the store's own). ``length`` None: to the end. Nodes
    refuse every other key.
    """

    storage: str
    key: str
    start: int = 0
    length: int | None = None


class Object(Message, frozen=True, tag="object"):
    """Carries an object's bytes. ``size`` is its total size, or None if it does not exist."""

    size: int | None


# --- the rest ---


class Tell(Message, frozen=True, tag="tell"):
    """Reports that the manifest of log ``name`` has changed, so the node can seal and free space.

    The reply is Done, and is sent at once.
    """

    name: str


class Prove(Message, frozen=True, tag="prove"):
    """Asks the node to prove which store it uses. The reply is Proven."""


class Proven(Message, frozen=True, tag="proven"):
    """The token that the node wrote to its store. A client that finds it uses the same store."""

    proof: Proof


class GetStatus(Message, frozen=True, tag="get_status"):
    """Asks for the node's status. The reply is Status."""


class Status(Message, frozen=True, tag="status"):
    """JSON, for people and tools. ``floor`` is that of the log, if one log was asked for."""

    text: bytes
    floor: int = 0


class ListSegments(Message, frozen=True, tag="list_segments"):
    """Lists the node's copies from (log_id, segment_id) on.

    The reply is Status, with a JSON array. ``one_log`` leaves out other logs.
    """

    log_id: str = ""
    segment_id: int = -1
    limit: int = 1000
    one_log: bool = False


class Scrub(Message, frozen=True, tag="scrub"):
    """Has the node rid its files of the blocks that no manifest needs. Repeat it with the same token.

    The reply is Status, and is sent at once. Its text says what the node waits for, and is empty
    once it has finished. Only a node whose status has the field ``scrubs`` knows this request.
    """

    token: str


class Ping(Message, frozen=True, tag="ping"):
    """A keep-alive in either direction. The reply is Done."""


class Done(Message, frozen=True, tag="done"):
    """A successful reply without data."""


class RefusedReply(Message, frozen=True, tag="refused"):
    """The request was refused.

    ``verdict`` is set if the rules for copies refused it, and for a GAP,
    ``last`` is the copy's last block. Otherwise ``code`` names an error of ``woodpecker.errors``,
    such as unavailable, overloaded, invalid_request or corrupt.
    """

    code: str
    text: str
    verdict: CopyVerdict | None = None
    last: int = NO_BLOCK


Request = (
    Hello | Append | Advance | Fence | Repair | Upload | Read | Find | GetObject | Tell | GetStatus
    | ListSegments | Prove | Ping | Scrub
)  # fmt: skip
Reply = (
    Challenge | Welcome | Appended | Voted | Stored | Blocks | Found | Object | Status | Proven | Done
    | RefusedReply
)  # fmt: skip
AnyMessage = Request | Reply
