import pytest
from tests.unit.tables.schemas.kit import serving


@pytest.fixture
def registry(monkeypatch):
    monkeypatch.setattr("woodpecker.tables.schemas.registry.PAUSES_S", (0, 0, 0))
    with serving() as found:
        yield found
