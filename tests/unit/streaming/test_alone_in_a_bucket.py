"""Signs of life of a service of one process, by where its metadata lies."""

from types import SimpleNamespace

import pytest

from woodpecker.streaming.standalone import BUCKET_SETTINGS, SETTINGS, settings_for


@pytest.mark.parametrize(
    ("url", "expected"),
    [("gs://b/x", BUCKET_SETTINGS), ("s3://b/x", BUCKET_SETTINGS), ("file:///x", SETTINGS)],
)
def test_they_are_rare_where_a_name_takes_one_write_a_second(url, expected) -> None:
    store = SimpleNamespace(url=url)
    client = SimpleNamespace(environment=SimpleNamespace(catalog=SimpleNamespace(store=store)))
    assert settings_for(client) == expected
    assert BUCKET_SETTINGS.beat_ms >= 5_000
