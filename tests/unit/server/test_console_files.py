"""The files of the console: what others wrote is what they published, all of it is small, none comes from elsewhere."""

import gzip
import hashlib
import json
import re

from woodpecker.server.console.site import STATIC, TYPES

MOST_BYTES = 100_000


def test_vendored_files_are_those_that_were_published() -> None:
    vendor = STATIC / "vendor"
    known = json.loads((vendor / "vendored.json").read_text())
    served = {path.name for path in vendor.iterdir() if path.suffix in TYPES}
    assert served == {each["file"] for each in known}
    licences = (vendor / "LICENSES.txt").read_text()
    for each in known:
        assert hashlib.sha256((vendor / each["file"]).read_bytes()).hexdigest() == each["sha256"]
        assert f"{each['package']}-{each['version']}" in licences


def test_everything_together_is_small() -> None:
    files = [path for path in STATIC.rglob("*") if path.suffix in TYPES]
    assert len(files) > 10
    assert sum(len(gzip.compress(path.read_bytes())) for path in files) < MOST_BYTES


def test_pages_name_no_other_host_and_make_no_markup_of_text() -> None:
    own = [path for path in STATIC.glob("*") if path.suffix in {".js", ".html", ".css"}]
    for path in own:
        text = path.read_text()
        assert not re.findall(r"(?:https?:)?//[a-z0-9.-]+\.[a-z]+", text), path.name
        assert not re.findall(r"innerHTML|dangerouslySet|insertAdjacent|\beval\b", text), path.name
