"""The fixtures that the suites for object, metadata and segment stores have in common."""

from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
import pytest_asyncio


class StoreFixtures:
    """Opens stores for a test with the fixture ``open_store``, and closes them afterwards."""

    @pytest.fixture
    def open_store(self) -> Callable[[], Any]:
        """Return a function that opens a store. The subclass overrides this."""
        raise NotImplementedError

    @pytest_asyncio.fixture
    async def opened(self, open_store: Callable[[], Any]) -> AsyncIterator[Callable[[], Any]]:
        """Like ``open_store``, but every store is closed at the end of the test."""
        stores = []

        def open_one() -> object:
            stores.append(open_store())
            return stores[-1]

        yield open_one
        for store in stores:
            await store.close()
