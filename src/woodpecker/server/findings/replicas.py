"""The findings about replicas: nodes that are stuck or missing, and snapshots that fail."""

import shlex
from collections import defaultdict
from collections.abc import Iterator, Sequence

from woodpecker.base.runtime.waves import in_pool
from woodpecker.base.text import counted, first_few, one_line
from woodpecker.errors import WoodpeckerError
from woodpecker.log.client import Client
from woodpecker.server.findings.attention import NOTICE, PROBLEM, span_text
from woodpecker.server.findings.need import Need
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.replicas import health
from woodpecker.streaming.client.replicas.descriptions import (
    ReplicaDescription,
    ReplicaNode,
    describe_replicas,
)
from woodpecker.streaming.requests.replicas import FAILED, LOADING

SHOWN = 5
LOGS_AT_ONCE = 16
LIST = "woodpecker replica list"


async def find_replica_needs(env: Environment, store: Client | None = None) -> list[Need]:
    """Ask the coordinator for the replicas, and judge them."""
    try:
        replicas = await describe_replicas(env)
        return [*(await _deleted_logs(store, replicas) if store else ()), *replica_needs(replicas)]
    except WoodpeckerError as error:
        text = one_line(f"The replicas could not be checked: {error}.")
        return [Need(level=NOTICE, text=text, command=LIST)]


async def _deleted_logs(store: Client, replicas: Sequence[ReplicaDescription]) -> list[Need]:
    """The coordinator notices only at its daily look that a user's log was deleted by force."""
    users = defaultdict[str, dict[str, None]](dict)
    for replica in replicas:
        for snapshot in replica.snapshots:
            if snapshot.log and not (snapshot.store or snapshot.damage):
                users[snapshot.log][replica.channel] = None
    exist = await in_pool(store.log_exists, list(users), LOGS_AT_ONCE)
    texts = [
        f"Log {log} was deleted, and with it snapshots of {first_few(channels)}. Save a snapshot "
        "from a replica that is still running, or restore the channel."
        for (log, channels), is_there in zip(users.items(), exist, strict=True)
        if not is_there
    ]
    return [Need(level=PROBLEM, text=one_line(text), command=LIST) for text in texts[:SHOWN]]


def replica_needs(replicas: Sequence[ReplicaDescription]) -> list[Need]:
    """Return a few findings, however many tenants one fault affects."""
    found = [(replica, text) for replica in replicas for text in _troubles(replica)]
    needs = [
        Need(level=PROBLEM, text=one_line(text), command=_command(replica))
        for replica, text in found[:SHOWN]
    ]
    if others := dict.fromkeys(replica.channel for replica, _ in found[SHOWN:]):
        text = f"Replicas of {first_few(others)} also have stuck nodes or failing snapshots."
        needs.append(Need(level=PROBLEM, text=one_line(text), command=LIST))
    return [*needs, *_of_missing_nodes(replicas)]


def _of_missing_nodes(replicas: Sequence[ReplicaDescription]) -> Iterator[Need]:
    """Only a replica that has lost its last node has a problem. Others may be meant to shrink."""
    found = [replica for replica in replicas if replica.vanished or health.is_left_behind(replica)]
    found.sort(key=lambda replica: (bool(replica.nodes), not replica.vanished))
    for replica in found[:SHOWN]:
        level = PROBLEM if replica.vanished and not replica.nodes else NOTICE
        yield Need(level=level, text=one_line(_absence(replica)), command=_command(replica))
    if others := dict.fromkeys(replica.channel for replica in found[SHOWN:]):
        text = f"Replicas of {first_few(others)} also lack nodes."
        yield Need(level=NOTICE, text=one_line(text), command=LIST)


def _absence(replica: ReplicaDescription) -> str:
    named = f"Replica {replica.name} of {replica.channel}"
    if replica.vanished:
        left = f"has {counted(len(replica.nodes), 'node')}" if replica.nodes else "has no node"
        return (
            f"{named} {left} left, because {first_few(replica.vanished)} vanished without closing."
        )
    return (
        f"{named} has no node, and is {counted(replica.lag_messages or 0, 'message')} and "
        f"{span_text(int(replica.lag_s or 0) // 60)} behind. Start a node, or delete the replica."
    )


def _troubles(replica: ReplicaDescription) -> Iterator[str]:
    named = f"replica {replica.name} of {replica.channel}"
    if stuck := sorted(filter(health.is_stuck, replica.nodes), key=health.stuck_s, reverse=True):
        more = f" It has {counted(len(stuck), 'node')} that need attention." if stuck[1:] else ""
        yield f"Node {stuck[0].name} of {named} {_plight(stuck[0])}.{more}"
    if faults := health.snapshot_faults(replica):
        yield f"The snapshots of {named} need attention, because {faults[0]}."


def _plight(node: ReplicaNode) -> str:
    if node.state == FAILED:
        return f"has failed: {node.error}"
    if node.state == LOADING:
        return f"has been loading for {span_text(int(node.unmoved_s // 60))}"
    return f"is {span_text(int(node.lag_s or 0) // 60)} behind"


def _command(replica: ReplicaDescription) -> str:
    words = ["woodpecker", "replica", "describe", replica.channel, replica.name]
    partition = [] if replica.partition is None else ["--partition", str(replica.partition)]
    return shlex.join(words + partition)
