import gc

import pytest


@pytest.fixture(autouse=True)
def _quick_garbage_collections():
    """Each run ends with a collection, which need not visit the objects of other tests."""
    gc.freeze()
    yield
    gc.unfreeze()
