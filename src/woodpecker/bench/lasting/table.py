"""Records the rows of each server in turn, and prints those over time as a table."""

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from tempfile import gettempdir

from woodpecker.bench import report
from woodpecker.bench.append import Say
from woodpecker.bench.free_space import within_free_space
from woodpecker.bench.report import FAILED, Report, Row
from woodpecker.bench.target import Target
from woodpecker.errors import InvalidRequest, WoodpeckerError

UNITS = ("messages_s", "commits_s", "transactions_s")


async def record_in_turn(
    target: Target,
    say: Say,
    runs: Sequence[tuple[str, AsyncGenerator[Row]]],
    columns: Sequence[str],
) -> list[Row]:
    """Return the rows of each named run, and print them as they come.

    If a server or a client fails, the rows until then are kept, and a last one has the error.
    """
    if target.storage is not None:
        raise InvalidRequest(
            "bench lasting needs a directory or a bucket that holds its own metadata"
        )
    rows = list[Row]()

    async def record(name: str, measured: AsyncGenerator[Row]) -> None:
        async with aclosing(measured):
            async for row in measured:
                rows.append(replace(row, name=f"{name}, {row.name}"))
                say("\n".join(_lines_after(rows[-2:-1], rows[-1], columns)))

    # Beside a bucket, Kafka and the members' journals use the temporary directory.
    disk = target.directory or Path(gettempdir())
    for name, measured in runs:
        say(f"starting {name}")
        try:
            await within_free_space(disk, record(name, measured))
        except (WoodpeckerError, OSError) as error:
            if not rows:
                raise
            rows.append(Row(name=f"{name}, stopped", figures={}, note=f"{FAILED}{error}"))
            say(rows[-1].note)
    return rows


def lines(found: Report, columns: Sequence[str]) -> list[str]:
    """Return the report as text, with the figures over time as a table."""
    # The servers choose their own event loop, and that of this process does not matter.
    text = report.heading(replace(found, loop=""))
    for number, row in enumerate(found.rows):
        text += _lines_after(found.rows[:number], row, columns)
    return text


def _lines_after(earlier: Sequence[Row], row: Row, columns: Sequence[str]) -> list[str]:
    if "second" not in row.figures:
        return report.row_lines(row)
    columns = [*columns, *(name for name in UNITS if name in row.figures)]
    head = [] if earlier and "second" in earlier[-1].figures else ["", "  ".join(columns)]
    return [*head, "  ".join(_cell(name, row.figures).rjust(len(name)) for name in columns)]


def _cell(name: str, figures: Mapping[str, float]) -> str:
    return f"{figures[name]:.{2 if name.endswith('cores') else 0}f}" if name in figures else "-"
