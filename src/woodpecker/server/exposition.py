"""Pages of metrics put together, in Prometheus' text format: there each family may stand only once."""

import re
from collections.abc import Sequence

_FAMILY = re.compile(rb"# (?:HELP|TYPE) (\S+) ")
JOURNAL = b'part="journal"'


def tidy(page: bytes) -> bytes:
    """The page with each family once; of two samples of one series the first counts."""
    return _text(_families(page))


def joined(own: bytes, journal: bytes) -> bytes:
    """Metrics of two processes as one page; what both count has ``part="journal"`` for the second."""
    first, second = _families(own), _families(journal)
    for name, lines in second.items():
        if name in first:
            first[name] += [_labelled(line, JOURNAL) for line in lines if not line.startswith(b"#")]
        else:
            first[name] = lines
    return _text(first)


def of_workers(pages: Sequence[bytes | None]) -> bytes:
    """Return the workers' metrics as one page, labelled ``worker="1"`` and so on.

    None stands for a worker that did not respond.
    """
    lines = [
        line if line.startswith(b"#") else _labelled(line, b'worker="%d"' % number)
        for number, page in enumerate(pages, start=1)
        for line in _lines(page or b"")
    ]
    return tidy(b"\n".join(lines))


def _lines(page: bytes) -> list[bytes]:
    # A label may hold a carriage return, at which `splitlines` would cut.
    return [line for line in page.split(b"\n") if line]


def _families(page: bytes) -> dict[bytes, list[bytes]]:
    found: dict[bytes, dict[bytes, bytes]] = {}
    name = b""
    for line in _lines(page):
        head = _FAMILY.match(line)
        if head:
            name = head[1]
        key = line[:6] if head else line.rpartition(b" ")[0]
        found.setdefault(name, {}).setdefault(key, line)
    return {name: list(lines.values()) for name, lines in found.items()}


def _text(families: dict[bytes, list[bytes]]) -> bytes:
    return b"\n".join(line for lines in families.values() for line in lines) + b"\n"


def _labelled(sample: bytes, label: bytes) -> bytes:
    name, brace, labels = sample.partition(b"{")
    if brace:
        return name + b"{" + label + b"," + labels
    name, _, value = sample.partition(b" ")
    return name + b"{" + label + b"} " + value
