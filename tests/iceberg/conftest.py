import pytest
from tests.iceberg.sink_kit import a_shop


@pytest.fixture
async def shop(tmp_path):
    async with a_shop(tmp_path) as found:
        yield found
