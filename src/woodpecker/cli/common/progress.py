"""A progress bar that appears only on a terminal."""

from typing import Any, Self, TextIO


class ProgressBar:
    """Shows how many of ``total_bytes`` are done, where None means that the total is unknown.

    It prints nothing unless ``stream`` is a terminal.
    """

    def __init__(self, total_bytes: int | None, stream: TextIO) -> None:
        self._bar: Any = None
        self._total_bytes, self._done_bytes = total_bytes, 0
        if stream.isatty():
            from rich.console import Console
            from rich.progress import (
                BarColumn,
                DownloadColumn,
                Progress,
                TimeRemainingColumn,
                TransferSpeedColumn,
            )

            self._bar = Progress(
                BarColumn(), DownloadColumn(), TransferSpeedColumn(), TimeRemainingColumn(),
                console=Console(file=stream), transient=True, redirect_stdout=False,
            )  # fmt: skip
            self._task = self._bar.add_task("", total=total_bytes)

    def expect(self, total_bytes: int) -> None:
        """Set the total. It grows if it turns out to be too low."""
        self._total_bytes = total_bytes
        self.advance(0)

    def advance(self, count_bytes: int) -> None:
        """Count ``count_bytes`` more as done."""
        self._done_bytes += count_bytes
        if self._bar is not None:
            total = None if self._total_bytes is None else max(self._total_bytes, self._done_bytes)
            self._bar.update(self._task, completed=self._done_bytes, total=total)

    def print(self, line: str) -> None:
        """Print a line on stdout, above the bar."""
        self.__exit__()
        print(line, flush=True)
        self.__enter__()

    def __enter__(self) -> Self:
        if self._bar is not None:
            self._bar.start()
        return self

    def __exit__(self, *exc: object) -> None:
        if self._bar is not None:
            self._bar.stop()
