"""All input that is parsed: each form, as any editor or shell saves it, has the same value."""

from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from tests.unit.base.test_text import ENCODINGS, ENDS

from woodpecker.base.security.credentials import make_access
from woodpecker.base.text import decode_text, lines_of_text
from woodpecker.cli.channel.records import key_in, message_from_json
from woodpecker.cli.common.cutting import JsonLines
from woodpecker.cli.common.documents import Documents
from woodpecker.config import load

TIME_US = 1_797_641_819_018_000


class Form(NamedTuple):
    """What is typed, who reads the file, and the value."""

    text: str
    read: Callable[[Path], Any]
    value: Any


def _entries(file: Path) -> list[Any]:
    cutter = JsonLines()
    found = [*cutter.cut(file.read_bytes()), *cutter.rest()]
    return [(entry.payload.decode(), entry.headers, entry.timestamp_us) for entry in found]


def _messages(file: Path) -> list[Any]:
    documents = Documents()
    found = [*documents.cut(file.read_bytes()), *documents.rest()]
    messages = [message_from_json(each.data, each.line) for each in found]
    return [(each.payload.decode(), each.key, each.type, each.pairs) for each in messages]


def _keys(file: Path) -> list[bytes | None]:
    documents = Documents()
    found = [*documents.cut(file.read_bytes()), *documents.rest()]
    return [key_in(each.data, "id", each.line) for each in found]


def _settings(file: Path) -> list[Any]:
    config = load({}, {"HOME": "/", "WOODPECKER_CONFIG": str(file)}, file.parent)
    names = ("store", "read_only", "log.compression", "log.segment_max_bytes", "logstore.node")
    return [config[name] for name in names]


FORMS = {
    "entries": Form(
        f'{{"payload": "grün", "headers": [["id", "7"]], "timestamp_us": {TIME_US}}}\n\n'
        '{"headers": {"id": "7"}, "payload": "1,5"}\n',
        _entries,
        [("grün", ((b"id", b"7"),), TIME_US), ("1,5", ((b"id", b"7"),), -1)],
    ),
    "entries with the times of spreadsheets": Form(
        f'[{{"payload": "a", "timestamp_us": "{TIME_US}"}},\n'
        f' {{"payload": "b", "timestamp_us": {TIME_US}.0}},\n'
        ' {"payload": "c", "timestamp_us": null}]\n',
        _entries,
        [("a", (), TIME_US), ("b", (), TIME_US), ("c", (), -1)],
    ),
    "messages": Form(
        '{"payload": "grün", "key": "ü", "type": "t", "properties": {"id": "7"}}\n'
        '{"payload": "", "key": null}\n',
        _messages,
        [("grün", "ü".encode(), "t", ((b"id", b"7"),)), ("", None, None, ())],
    ),
    "keys": Form(
        '[\n  {"id": "ü"},\n  {"id": 7},\n  {"id": null}\n]\n',
        _keys,
        ["ü".encode(), b"7", None],
    ),
    "names": Form(
        " orders\n\nmail.eu \n",
        lambda file: lines_of_text(decode_text(file.read_bytes(), "x")),
        ["orders", "mail.eu"],
    ),
    "woodpecker.toml": Form(
        "# Größe\nstore = 's3://b/grün'\nread_only = true\n\n[log]\ncompression = \"zstd\"\n"
        'segment_max_bytes = 64_000_000\n[logstore]\nnode = "n1"\n',
        _settings,
        ["s3://b/grün", True, "zstd", 64_000_000, "n1"],
    ),
}
SECRETS = {
    "secret": Form(
        "geheim-ß\n", lambda file: make_access({}, secret_file=file).secret, "geheim-ß".encode()
    ),
    "key": Form("ann:k3y\n", lambda file: make_access({}, key_file=file).key, "ann:k3y"),
}
# Without a mark a secret is any bytes, so that UTF-16 is told by its mark only.
MARKED = {name: encode for name, encode in ENCODINGS.items() if "without" not in name}


@pytest.mark.deep
@pytest.mark.parametrize("end", ENDS.values(), ids=ENDS)
@pytest.mark.parametrize(
    ("form", "encode"),
    [
        pytest.param(form, encode, id=f"{name}-{encoding}")
        for forms, encodings in ((FORMS, ENCODINGS), (SECRETS, MARKED))
        for name, form in forms.items()
        for encoding, encode in encodings.items()
    ],
)
def test_a_file_has_the_same_value_however_it_is_saved(
    form: Form, encode: Callable[[str], bytes], end: str, tmp_path: Path
) -> None:
    file = tmp_path / "input"
    for text in (form.text, form.text.rstrip("\n")):
        file.write_bytes(encode(text.replace("\n", end)))
        assert form.read(file) == form.value


VARIABLES = {
    "WOODPECKER_STORE": ("s3://b/p?region=eu", "store", "s3://b/p?region=eu"),
    "WOODPECKER_READ_ONLY": ("true", "read_only", True),
    "WOODPECKER_OUTPUT": ("json", "output", "json"),
    "WOODPECKER_LOG_LINGER_MS": ("7", "log.linger_ms", 7),
    "WOODPECKER_LOG_COMPRESSION": ("zstd", "log.compression", "zstd"),
    "WOODPECKER_LOGSTORE_LISTEN": ("0.0.0.0:7100", "logstore.listen", "0.0.0.0:7100"),
    "WOODPECKER_STREAMING_ADDRESS": ("a:1,b:2", "streaming.address", "a:1,b:2"),
}
QUOTING = {
    "as it is": "{}", "windows": "{}\r", "double": '"{}"', "single": "'{}'", "double, windows": '"{}"\r',
    "blanks": " {} ", "blanks within": '" {} "',
}  # fmt: skip


@pytest.mark.parametrize("quoting", QUOTING.values(), ids=QUOTING)
@pytest.mark.parametrize("variable", VARIABLES)
def test_a_variable_has_the_same_value_however_it_is_quoted(
    variable: str, quoting: str, tmp_path: Path
) -> None:
    text, name, value = VARIABLES[variable]
    environ = {"HOME": str(tmp_path), variable: quoting.format(text)}
    assert load({}, environ, tmp_path)[name] == value


@pytest.mark.parametrize(
    ("variable", "text", "name", "value"),
    [
        ("WOODPECKER_OUTPUT", "JSON", "output", "json"),
        ("WOODPECKER_READ_ONLY", "On", "read_only", True),
        ("WOODPECKER_READ_ONLY", "off", "read_only", False),
        ("WOODPECKER_LOG_COMPRESSION", "ZSTD", "log.compression", "zstd"),
        ("WOODPECKER_LOG_RETENTION_AGE_S", "7d", "log.retention_age_s", 604_800),
        ("WOODPECKER_STREAMING_TAIL_BYTES", "64MiB", "streaming.tail_bytes", 64 << 20),
    ],
)
def test_words_and_amounts_as_people_write_them(
    variable: str, text: str, name: str, value: object, tmp_path: Path
) -> None:
    assert load({}, {"HOME": str(tmp_path), variable: text}, tmp_path)[name] == value


@pytest.mark.parametrize("quoting", QUOTING.values(), ids=QUOTING)
def test_who_asks_is_read_from_quoted_variables(quoting: str, tmp_path: Path) -> None:
    file = tmp_path / "secret"
    file.write_text("geheim")
    environ = {
        "WOODPECKER_KEY": quoting.format("ann:k3y"),
        "WOODPECKER_SECRET_FILE": quoting.format(file),
        "WOODPECKER_ZONE": quoting.format("eu-1"),
    }
    found = make_access(environ)
    assert (found.key, found.secret, found.zone) == ("ann:k3y", b"geheim", "eu-1")
