"""The README's server on an S3 server. Its other tests also run on systems that have none."""

import pytest
from tests.docs.test_readme import check_the_service

pytestmark = pytest.mark.integration


@pytest.mark.slow
def test_the_service(seaweed, shell):
    shell.use_bucket(seaweed)
    check_the_service(shell)
