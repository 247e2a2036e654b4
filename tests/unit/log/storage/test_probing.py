"""The probe of a store's conditions says what the store cannot do, never that it is away for ever."""

import pytest

from woodpecker.errors import OutcomeUnknown, Unavailable
from woodpecker.log.storage.memory import MemoryObjectStore
from woodpecker.log.storage.probing import probe_feature
from woodpecker.testing.virtual import VirtualRuntime, on_virtual_time


class Cutting(MemoryObjectStore):
    """The connection is cut in the middle of every create."""

    async def create(self, key, data):
        raise OutcomeUnknown("cut")


@on_virtual_time
async def test_a_probe_without_a_definite_answer_says_unavailable_not_unfit() -> None:
    with pytest.raises(Unavailable, match="no definite answer"):
        await probe_feature(Cutting(), "create_if_absent", VirtualRuntime())
