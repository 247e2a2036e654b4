"""Formats tables as text, at full width for a pipe and fitted to the width of a terminal."""

import textwrap
from collections.abc import Iterable, Sequence
from itertools import zip_longest

from woodpecker.base.text import one_line

GAP = "   "


def table_lines(
    head: Sequence[str], rows: Iterable[Sequence[object]], width: int | None
) -> list[str]:
    """The lines of a table. Too wide for ``width``: cells are wrapped between words, if that is enough,
    else each row stands as a block of names and values.
    """
    cells = [["" if value is None else one_line(str(value)) for value in row] for row in rows]
    columns = list(zip(*cells, strict=True)) if cells else [() for _ in head]
    natural = [max(map(len, [name, *column])) for name, column in zip(head, columns, strict=True)]
    widths = natural if width is None else _fitted(head, columns, natural, width)
    if widths is None:
        return _blocks(head, cells)
    is_number = [all(cell.replace(".", "").isdigit() for cell in c if cell) for c in columns]
    lines = _row(head, widths, is_number)
    lines.append("─" * (sum(widths) + len(GAP) * (len(widths) - 1)))
    for row in cells:
        lines += _row(row, widths, is_number)
    return lines


def _fitted(
    head: Sequence[str], columns: Sequence[Sequence[str]], natural: list[int], width: int
) -> list[int] | None:
    """Widths that together fit, the widest columns giving way first; None: words would be cut."""
    room = width - len(GAP) * (len(natural) - 1)
    least = [
        max((len(word) for text in [name, *column] for word in text.split()), default=0)
        for name, column in zip(head, columns, strict=True)
    ]
    if sum(least) > room:
        return None
    widths = list(natural)
    while sum(widths) > room:
        _, widest = max((now, at) for at, now in enumerate(widths) if now > least[at])
        widths[widest] -= 1
    return widths


def _row(cells: Sequence[str], widths: Sequence[int], is_number: Sequence[bool]) -> list[str]:
    wrapped = [
        textwrap.wrap(cell, width) if len(cell) > width else [cell]
        for cell, width in zip(cells, widths, strict=True)
    ]
    return [
        GAP.join(
            text.rjust(width) if right else text.ljust(width)
            for text, width, right in zip(line, widths, is_number, strict=True)
        ).rstrip()
        for line in zip_longest(*wrapped, fillvalue="")
    ]


def _blocks(head: Sequence[str], cells: Sequence[Sequence[str]]) -> list[str]:
    width = max(map(len, head))
    lines: list[str] = []
    for row in cells:
        lines += [f"{name:<{width}}  {cell}" for name, cell in zip(head, row, strict=True) if cell]
        lines.append("")
    return lines[:-1]
