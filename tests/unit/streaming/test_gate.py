"""What a user gets by each request of the service."""

from dataclasses import dataclass
from typing import Any

import pytest
from tests.kit.requests import requests_of

from woodpecker.base.security.keyring import Keyring
from woodpecker.streaming import requests
from woodpecker.streaming.auth.authorizer import PRINCIPAL, Authorizer, Principal
from woodpecker.streaming.auth.requests import ask_as
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import MEMBER, Rules, Who
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.refusals import ErrorCode, Refused
from woodpecker.streaming.requests.base import DECLARED, Service, declare
from woodpecker.streaming.requests.broadcasts import CheckBroadcast
from woodpecker.streaming.requests.modes import CheckMode
from woodpecker.streaming.requests.replicas import ReplicaRef, ReplicaReport, ReportReplicas
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time

CHANNELS = [
    requests.Channel(name=name, vcid=number, pchannel="p0", topic=name.rpartition(":")[0])
    for number, name in enumerate(["a.x", "a.x:1", "a.y", "b.x", "b.x:1"])
]
ANN = Who(user="ann")
REPLICA = ReplicaRef(channel="b.x", name="state")
GIVEN: dict[str, Any] = {
    "name": "b.x", "names": ["a.x", "b.x"], "targets": ["b.x"], "key": "k", "request": "r", "payload": b"",
    "pchannel": "p0", "node": "n", "id": 1, "count": 2, "replica": REPLICA, "channel": "b.x",
    "reports": [ReplicaReport(replica=REPLICA, session="s")],
}  # fmt: skip


def authorizer_with(*grants: str) -> Authorizer:
    """Of the user ann, who may read and manage the names given."""
    rights = [users.make_grant(right, names) for right in ("read", "manage") for names in grants]
    rules = users.with_user(Rules(), "ann", grants=rights)
    runtime = VirtualRuntime()
    return Authorizer(Keyring(runtime=runtime), runtime, rules)


async def answer(request: Any) -> Any:
    if isinstance(request, requests.Locate):
        return requests.Channels(channels=[c for c in CHANNELS if c.name in request.names])
    if isinstance(request, requests.ListChannels):
        found = [c for c in CHANNELS if c.name.startswith(request.prefix)]
        return requests.Channels(channels=found[: request.limit], more=len(found) > request.limit)
    if isinstance(request, requests.Broadcast | requests.GetBroadcast):
        return requests.BroadcastInfo(id=1, key=request.key, state="done")
    return request if isinstance(request, ReportReplicas) else "done"


async def ask(authorizer: Authorizer, request: Any, who: Who = ANN) -> Any:
    principal = Principal(who=who)
    PRINCIPAL.set(principal)
    return await ask_as(authorizer, principal, request, answer)


def made(kind: type[Any]) -> Any:
    known = {name: value for name, value in GIVEN.items() if name in kind.__dataclass_fields__}
    needed = [
        name
        for name, field in kind.__dataclass_fields__.items()
        if field.default is field.default_factory and name not in known
    ]
    return kind(**known, **dict.fromkeys(needed, 1))


@pytest.mark.parametrize(
    "kind",
    requests_of(Service.COORDINATOR, Service.MANAGER),
    ids=lambda kind: kind.__name__,
)
@on_virtual_time
async def test_no_request_tells_or_does_what_was_not_granted(kind: type[Any]) -> None:
    """A request that is new passes only when somebody has said who may ask it."""
    authorizer = authorizer_with("a.*")
    try:
        found = await ask(authorizer, made(kind))
    except Refused as error:
        assert error.refusal.kind in (ErrorCode.DENIED, ErrorCode.NOT_FOUND)  # noqa: PT017  some are answered
    else:
        asked = (requests.Locate, requests.ListChannels, requests.GetBroadcast)
        assert kind in (*asked, CheckMode, CheckBroadcast, ReportReplicas)
        assert "b." not in str(found)
    assert await ask(authorizer, made(kind), MEMBER)


@on_virtual_time
async def test_a_request_is_refused_until_it_declares_what_it_needs() -> None:
    @dataclass(frozen=True)
    class Paint(requests.Request[str]):
        channel: str

    async def refusal(request: Paint, who: Who = ANN) -> ErrorCode:
        with pytest.raises(Refused) as refused:
            await ask(authorizer_with("a.*"), request, who)
        return refused.value.refusal.kind

    assert await refusal(Paint("a.x")) is await refusal(Paint("a.x"), MEMBER) is ErrorCode.INVALID
    try:
        declare(Service.COORDINATOR, needs=Action.DELETE)(Paint)
        assert await refusal(Paint("a.x")) is ErrorCode.DENIED, "it names no channel"
        declare(Service.COORDINATOR, needs=Action.DELETE, channel="channel")(Paint)
        assert await ask(authorizer_with("a.*"), Paint("a.x")) == "done"
        assert await refusal(Paint("b.x")) is ErrorCode.NOT_FOUND
    finally:
        del DECLARED[Paint]


@on_virtual_time
async def test_a_list_has_what_one_may_know_of() -> None:
    async def names(authorizer: Authorizer, **asked: Any) -> list[str]:
        found = await ask(authorizer, requests.ListChannels(**asked))
        return [channel.name for channel in found.channels]

    both = ["a.x", "a.x:1", "a.y"]
    assert await names(authorizer_with("a.*")) == both
    assert await names(authorizer_with("a.*"), prefix="a.y") == ["a.y"]
    assert await names(authorizer_with("a.x", "b.x")) == ["a.x", "a.x:1", "b.x", "b.x:1"]
    assert await names(authorizer_with("a.x", "a.*"), limit=1) == ["a.x"]
    assert await names(authorizer_with()) == []


@pytest.mark.parametrize("request_", [requests.ListChannels(), requests.Locate(names=("a.x",))])
@on_virtual_time
async def test_a_user_is_asked_to_wait_until_the_rules_were_read(request_):
    runtime = VirtualRuntime()
    with pytest.raises(Refused) as refused:
        await ask(Authorizer(Keyring(runtime=runtime), runtime), request_)
    assert refused.value.refusal.kind is ErrorCode.UNAVAILABLE
