"""A store that LogStore nodes tell of, while its bucket is away."""

import pytest
from tests.unit.log.storage.answers_kit import Answer, serving

from woodpecker.app import client
from woodpecker.app.cluster import Cluster
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.credentials import make_access
from woodpecker.errors import Unavailable
from woodpecker.log.storage.url import parse_store_url
from woodpecker.observability.base import SILENT


async def test_a_bucket_that_is_away_for_a_moment_may_be_asked_again() -> None:
    runtime = SystemRuntime()
    wishes = client._ConnectOptions(
        metadata=None,
        buffer=None,
        read_only=True,
        may_create=False,
        observer=SILENT,
        runtime=runtime,
        options={},
    )
    with serving(lambda _: Answer(status=503)) as service:
        settings = parse_store_url(
            "s3://b/p", endpoint=service.endpoint, access_key_id="a", secret_access_key="b"
        )
        cluster = Cluster(make_access({}), runtime)
        parts = client._Parts(settings, wishes, cluster, store_id="0" * 32)
        with pytest.raises(Unavailable, match="503"):
            await parts.open()
