"""A node that relays the map finds a new coordinator, however the old one fails."""

from types import SimpleNamespace

import pytest

from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.node.relay import Relay
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


class Failing:
    def __init__(self, kind):
        self._kind = kind

    async def receive(self):
        raise Refused(Refusal(kind=self._kind, message="nobody answers"))

    def cut(self):
        pass


@pytest.mark.parametrize("kind", [ErrorCode.UNKNOWN, ErrorCode.UNAVAILABLE])
@on_virtual_time
async def test_the_coordinator_is_looked_up_again_after_a_failed_stream(kind):
    addresses, dialed = iter(["dead", "new"]), []

    async def load(_key):
        return SimpleNamespace(record=SimpleNamespace(address=next(addresses)))

    def endpoint(address):
        dialed.append(address)
        return SimpleNamespace(discover=lambda: Failing(kind))

    relay = Relay(
        records=SimpleNamespace(load=load),
        dialer=SimpleNamespace(endpoint=endpoint),
        runtime=VirtualRuntime(),
    )
    for _ in range(2):
        with pytest.raises(Refused):
            await relay.discover(Failing(kind))
    assert dialed == ["dead", "new"]
