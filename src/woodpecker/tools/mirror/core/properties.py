"""Parses the configuration file of a Kafka client, as Java or librdkafka would read it."""

import re
from collections.abc import Collection

from woodpecker.base.text import encoding_of
from woodpecker.errors import InvalidRequest

_ENTRY = re.compile(r"([A-Za-z][\w.-]*)\s*[=:]\s*(.*)|([a-z]+(?:\.[a-z]+)+)\s+(.*)")
_ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|.)")
_CONTROLS = {"n": "\n", "r": "\r", "t": "\t", "f": "\f"}
_JAAS_OPTION = r"""([\w.]+)\s*=\s*("(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|[\w.$-]+(?![\w.$-]))"""
_JAAS = re.compile(
    rf"([\w.]+)\s+(?i:required|requisite|sufficient|optional)((?:\s+{_JAAS_OPTION})*)\s*;?"
)


def parse_properties(data: bytes, verbatim: Collection[str] = ()) -> dict[str, str]:
    """Return the settings of a file. Errors never quote a line, which may hold a password.

    Args:
        verbatim: The keys that only librdkafka has. A backslash in their values is no escape.

    Raises:
        InvalidRequest: A line is no setting, or a key has two different values.
    """
    found: dict[str, str] = {}
    lines = enumerate((line.strip() for line in re.split(r"\r\n?|\n", _decoded(data))), 1)
    for number, line in lines:
        if not line or line[0] in "#!":
            continue
        entry = _ENTRY.fullmatch(line)
        if entry is None:
            raise InvalidRequest(f"line {number} is not of the form KEY=VALUE")
        key, value = (part for part in entry.groups() if part is not None)
        if key not in verbatim:
            while (len(value) - len(value.rstrip("\\"))) % 2:
                value = value[:-1] + next(lines, (0, ""))[1]
            value = _unescaped(value).strip()
        if found.setdefault(key, value) != value:
            raise InvalidRequest(f"line {number} gives {key} a second value: remove one of them")
    return found


def parse_jaas(text: str) -> tuple[str, dict[str, str]]:
    """Return the class name of the login module, and its options. Raises: InvalidRequest."""
    found = _JAAS.fullmatch(text)
    if found is None:
        raise InvalidRequest(
            'sasl.jaas.config is not of the form MODULE required username="..." password="...";'
        )
    options = {
        name: _unescaped(value[1:-1]) if value[0] in "\"'" else value
        for name, value in re.findall(_JAAS_OPTION, found[2])
    }
    return found[1].rpartition(".")[2], options


def _decoded(data: bytes) -> str:
    encoding, mark_bytes = encoding_of(data)
    try:
        return data[mark_bytes:].decode(encoding)
    except UnicodeDecodeError:
        # This is the encoding that Java assumes.
        return data.decode("latin-1")


def _unescaped(text: str) -> str:
    def meaning(escape: re.Match[str]) -> str:
        code = escape[1]
        return chr(int(code[1:], 16)) if len(code) > 1 else _CONTROLS.get(code, code)

    # Java writes a character beyond U+FFFF as two escapes, which this joins.
    return _ESCAPE.sub(meaning, text).encode("utf-16", "surrogatepass").decode("utf-16", "replace")
