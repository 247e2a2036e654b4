import pytest
from tests.unit.schemas.kit import serving


@pytest.fixture
def registry(monkeypatch):
    monkeypatch.setattr("woodpecker.schemas.registry.PAUSES_S", (0, 0, 0))
    with serving() as found:
        yield found
