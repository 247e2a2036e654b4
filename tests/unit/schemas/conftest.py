import pytest
from tests.unit.schemas.kit import serving


@pytest.fixture
def registry():
    with serving() as found:
        yield found
