"""Has pytest explain the assertions of the shared load."""

import pytest

pytest.register_assert_rewrite("tests.growth.load")
