import pytest
from tests.integration.iceberg.sink_kit import a_shop


@pytest.fixture(autouse=True)
def little_patience(monkeypatch):
    """Many tests send a schema that no registry will ever have."""
    monkeypatch.setattr("woodpecker.tables.iceberg.late_schemas.PATIENCE_MS", 0.0)


@pytest.fixture
async def shop(tmp_path):
    async with a_shop(tmp_path) as found:
        yield found
