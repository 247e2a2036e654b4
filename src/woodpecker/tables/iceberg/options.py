"""Checks the arguments of ``Channel.to_iceberg``."""

from collections.abc import Callable
from inspect import iscoroutinefunction

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import InvalidRequest
from woodpecker.tables.arrow.payloads import Form
from woodpecker.tables.iceberg import Appended
from woodpecker.tables.iceberg.core.gaps import Kind
from woodpecker.tables.iceberg.core.progress import Payloads

MAX_COMMIT_AFTER_S = 86_400
# A name becomes part of the URLs of the table's files. SQL's quotes would become part of the name.
_NOT_IN_NAMES = frozenset("/?#`'\"")


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """Holds what a sink is asked to do. Raises: InvalidRequest."""

    table: str
    form: Form
    commit_bytes: int
    commit_after_s: float
    once: bool
    allowed: frozenset[Kind]
    on_commit: Callable[[Appended], object] | None

    def __post_init__(self) -> None:
        check_table(self.table)
        if type(self.commit_bytes) is not int or self.commit_bytes < 1:
            raise InvalidRequest(
                f"commit_bytes must be an integer above 0, not {self.commit_bytes!r}"
            )
        check_commit_after(self.commit_after_s)
        call = self.on_commit
        if call is not None and (not callable(call) or iscoroutinefunction(call)):
            raise InvalidRequest(f"on_commit={call!r}: give a function that is not async")

    @property
    def payloads(self) -> Payloads:
        """How payloads become columns."""
        if self.form.schema_registry is not None:
            return "registry"
        return self.form.payload if self.form.decode is None else "function"


def check_table(table: str) -> None:
    """Raise InvalidRequest unless this can name a table."""
    parts = table.split(".") if isinstance(table, str) else []
    if len(parts) < 2 or not all(
        part and part == part.strip() and part.isprintable() and _NOT_IN_NAMES.isdisjoint(part)
        for part in parts
    ):
        raise InvalidRequest(
            f"table {table!r}: give its namespace and its name, such as 'shop.orders', "
            "without quotes, '/', '?' or '#'"
        )


def check_commit_after(seconds: float) -> None:
    """Raise InvalidRequest unless rows may wait this long."""
    if type(seconds) not in (int, float) or not 0 < seconds <= MAX_COMMIT_AFTER_S:
        raise InvalidRequest(
            f"commit_after_s must be a number above 0 and at most {MAX_COMMIT_AFTER_S:,}, "
            f"not {seconds!r}"
        )
