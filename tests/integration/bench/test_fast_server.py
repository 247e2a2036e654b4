"""The quick S3 server lists what localbucket lists, without walking the whole bucket."""

import itertools
import os
from unittest.mock import Mock

import localbucket

from woodpecker.bench.fast_server import Handler

KEYS = ["a/b/1", "a/b/2", "a/b/c/3", "a/bc", "d/4", "e"]
PREFIXES = ["", "a", "a/", "a/b", "a/b/", "a//", "a/../", "e/", "none/"]


def test_listings_are_the_same_and_walk_one_folder(tmp_path, monkeypatch):
    for key in KEYS:
        (tmp_path / key).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / key).touch()
    handler = object.__new__(Handler)
    markers = [("", False), ("a/b/c/", True), *((key, False) for key in KEYS)]
    for prefix, delimiter, marker, count in itertools.product(PREFIXES, ["", "/"], markers, [1, 9]):
        asked = tmp_path, prefix, delimiter, *marker, count
        assert handler._list_entries(*asked) == localbucket.S3Handler._list_entries(handler, *asked)
    monkeypatch.setattr(os, "walk", walk := Mock(wraps=os.walk))
    handler._list_entries(tmp_path, "d/", "", "", False, 9)
    walk.assert_called_once_with(tmp_path / "d")
