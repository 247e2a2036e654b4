"""Sends broadcasts, and asks whether one has finished."""

from collections.abc import Iterable
from itertools import islice

from woodpecker.errors import InvalidRequest, OutcomeUnknown
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.core.channels.broadcasts import (
    GENERATED_KEY_S,
    REMEMBER_MAX_S,
    problem_of,
)
from woodpecker.streaming.core.records import BroadcastState
from woodpecker.streaming.core.values import Properties
from woodpecker.streaming.requests import Broadcast, BroadcastInfo
from woodpecker.streaming.requests.broadcasts import CheckBroadcast, SendBroadcast


async def send_broadcast(
    env: Environment,
    names: Iterable[str],
    payload: bytes,
    *,
    key: str | None,
    type: str,
    resources: Iterable[str],
    barrier: bool,
    properties: Properties,
    remember_s: int | None,
) -> BroadcastInfo:
    """Start or join a broadcast, and wait until it is done or parked.

    Raises: as ``StreamingClient.broadcast``.
    """
    _check(key, barrier, remember_s)
    if problem := problem_of(properties):
        raise InvalidRequest(problem)
    most = env.settings.broadcast_targets
    targets = (names,) if isinstance(names, str) else tuple(islice(names, most + 1))
    if len(targets) > most:
        raise InvalidRequest(f"a broadcast has 1 to {most} targets, each named once")
    # A generated key must outlast all retries of this call.
    needed_s = min(max(GENERATED_KEY_S, 2 * env.timeout_ms // 1000), REMEMBER_MAX_S)
    request = Broadcast(
        key=env.runtime.token() if key is None else key,
        targets=targets,
        payload=payload,
        type=type,
        resources=tuple(resources),
        generated_key_s=needed_s if key is None else 0,
    )
    # An operator needs a generated key too, to look at the broadcast.
    what = f"broadcast {request.key!r}"
    if not (barrier or properties or remember_s):
        return await ask_coordinator(env, request, what, changes=True)
    request = SendBroadcast(
        key=request.key,
        targets=request.targets,
        payload=payload,
        type=type,
        resources=request.resources,
        generated_key_s=request.generated_key_s,
        barrier=barrier,
        properties=properties,
        remember_s=remember_s or 0,
    )
    done = await ask_coordinator(env, request, what, changes=True)
    if barrier and done.state == BroadcastState.PARKED:
        raise OutcomeUnknown(
            f"{what} is parked, and holds back later barriers ({done.reason}): remove the cause, "
            f"and run `woodpecker broadcast resume {request.key}`"
        )
    return done


def _check(key: str | None, barrier: object, remember_s: object) -> None:
    if not isinstance(barrier, bool):
        raise InvalidRequest(f"barrier={barrier!r}: give True or False")
    if remember_s is None:
        return
    if type(remember_s) is not int or not 1 <= remember_s <= REMEMBER_MAX_S:
        text = f"give whole seconds from 1 to {REMEMBER_MAX_S}, or None"
        raise InvalidRequest(f"remember_s={remember_s!r}: {text}")
    if key is None:
        raise InvalidRequest("remember_s says how long a key is remembered, so give a key too")


async def is_finished(env: Environment, number: int) -> bool:
    """Return whether every copy that this broadcast will ever have is acknowledged [C829].

    If a partition lacks its copy at a read point taken afterwards, it was skipped or lost.

    Raises: Unavailable.
    """
    what = f"check broadcast {number}"
    return (await ask_coordinator(env, CheckBroadcast(id=number), what)).is_finished
