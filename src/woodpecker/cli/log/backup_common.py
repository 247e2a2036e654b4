"""What ``woodpecker backup``, ``backups`` and ``restore`` have in common."""

import sys
from collections.abc import Awaitable, Callable, Container
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.base.host.local_paths import scheme_of
from woodpecker.cli.common.output import bytes_text, counted
from woodpecker.cli.common.progress import ProgressBar
from woodpecker.cli.common.session import Session, run
from woodpecker.errors import InvalidRequest
from woodpecker.tools.backup.core.catalog import Finished, verdict_of

if TYPE_CHECKING:
    from woodpecker.log.export.export import ExportReport
    from woodpecker.tools.backup.place import BackupRepository


Where = Annotated[
    str,
    typer.Argument(
        metavar="URL|DIR",
        help="A place for several backups, such as s3://bucket/prefix or file:///dir, or the plain "
        "path of a directory for a single one.",
    ),
]


def with_place[T](
    url: str, work: Callable[[BackupRepository], Awaitable[T]], *, writes: bool = False
) -> T:
    """Run ``work`` with an open place."""
    from woodpecker.tools.backup import open_place

    async def main() -> T:
        async with open_place(url, writes=writes) as place:
            return await work(place)

    return run(main())


def path_of(text: str) -> Path:
    """``Path`` drops the ``./`` that tells a folder named ``s3:`` from a URL."""
    return Path(text).absolute() if scheme_of(Path(text)) else Path(text)


def refuse_without_place(flags: dict[str, object], directory: str) -> None:
    """Raise InvalidRequest if one of these flags was given with a plain path."""
    for flag, value in flags.items():
        if value not in (None, False):
            raise InvalidRequest(
                f"{flag} needs a place for several backups, but a plain path holds only one: name "
                f"the directory as {Path(directory).absolute().as_uri()}"
            )


def facts(backup: Finished, damaged: Container[str]) -> dict[str, Any]:
    """Describe a backup for JSON, given the names of those that are known to be damaged."""
    return {
        "name": backup.name,
        "store": backup.source,
        "store_id": backup.store_id,
        "started_at_ms": backup.started_ms,
        "finished_at_ms": backup.finished_ms,
        "logs": backup.logs,
        "bytes": backup.bytes,
        "sent_bytes": backup.sent_bytes,
        "caveat": backup.caveat,
        "history": backup.history,
        "verdict": str(verdict_of(backup, damaged)),
        "lacks": backup.lacks,
    }


class Reports(ProgressBar):
    """Shows the progress, and each log as it finishes. JSON output reports all logs at the end."""

    def __init__(self, session: Session) -> None:
        super().__init__(None, sys.stderr)
        self.all: dict[str, ExportReport] = {}
        # Estimating the total costs requests, which is not worth it if nobody sees the bar.
        self.meter = self if sys.stderr.isatty() else None
        self._session = session

    def take(self, name: str, report: ExportReport) -> None:
        """Report a log that is done."""
        self.all[name] = report
        if not self._session.is_json:
            entries = counted(report.entries, "entry")
            self.print(f"log {name}: {entries}, {bytes_text(report.bytes)}")

    def end(self, done: str) -> None:
        """Report the result of the command."""
        self._session.report(self.all, f"{done}: {counted(len(self.all), 'log')}")
