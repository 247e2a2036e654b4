"""Asks LogStore nodes whether they are there, and what they say of themselves."""

from typing import TYPE_CHECKING, Any

from woodpecker.errors import InvalidRequest, Unavailable, WoodpeckerError
from woodpecker.log.rules.membership import NodeState

if TYPE_CHECKING:
    from woodpecker.app.cluster import Cluster
    from woodpecker.log.rules.membership import NodeRecord

ROLE = "logstore"
ANSWER_TIMEOUT_MS = 2_000


async def facts(record: NodeRecord, cluster: Cluster) -> dict[str, Any]:
    """Return what is known of a node, and whether it answers now."""
    answers, refusal = await reach(record, cluster)
    return {
        "node": record.node,
        "role": ROLE,
        "state": record.state,
        "up": record.is_up,
        "answers": answers,
        "refusal": refusal or None,
        "address": record.address,
        "http": record.http,
        "zone": record.zone,
        "group": record.group,
        "incarnation": record.incarnation,
        "boot": record.boot,
        "version": record.version,
        "pressure": record.load.pressure,
        "unsealed_segments": record.load.unsealed_segments,
        "unsealed_bytes": record.load.unsealed_bytes,
        "safe_to_terminate": record.state is NodeState.DRAINED,
        "started_at_ms": record.started_at_ms,
        "beat_at_ms": record.beat_at_ms,
    }


async def reach(record: NodeRecord, cluster: Cluster) -> tuple[bool, str]:
    """Return whether the node answers under its name, and why it refuses this client, if it does."""
    if not record.is_up:
        return False, ""
    try:
        link = await cluster.transport.connect(record.address, timeout_ms=ANSWER_TIMEOUT_MS)
    except InvalidRequest as error:
        return False, str(error)
    except WoodpeckerError:
        return False, ""
    try:
        return link.welcome.node == record.node, ""
    finally:
        await link.close()


async def status(record: NodeRecord, cluster: Cluster) -> dict[str, Any] | None:
    """What the node says of itself; None: it does not answer."""
    import msgspec

    from woodpecker.log.formats.messages import GetStatus, Status

    try:
        link = await cluster.transport.connect(record.address, timeout_ms=ANSWER_TIMEOUT_MS)
    except WoodpeckerError:
        return None
    try:
        message = (await link.send(GetStatus(), timeout_ms=ANSWER_TIMEOUT_MS)).message
    except Unavailable:
        return None
    finally:
        await link.close()
    if not isinstance(message, Status):
        return None
    found: dict[str, Any] = msgspec.json.decode(message.text)
    return found
