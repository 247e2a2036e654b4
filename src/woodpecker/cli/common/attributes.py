"""The options of ``log`` and ``channel`` that describe what is created."""

from collections.abc import Mapping, Sequence

from woodpecker.cli.common.output import warn
from woodpecker.errors import InvalidRequest


def attributes_of(pairs: Sequence[str] | None) -> dict[str, str]:
    """Parse the values of ``--attribute``. Raises: InvalidRequest."""
    found: dict[str, str] = {}
    for pair in pairs or ():
        key, equals, text = pair.partition("=")
        if not key or not equals:
            raise InvalidRequest(f"--attribute {pair!r}: use KEY=TEXT")
        if found.get(key, text) != text:
            warn(f"--attribute {key} is given more than once: only its last value is used")
        found[key] = text
    return found


def warn_of_existing(what: str, differs: Mapping[str, bool]) -> None:
    """Name the options that ``--exist-ok`` did not apply. ``differs`` is keyed by parameter name."""
    for name, is_different in differs.items():
        if is_different:
            warn(
                f"--{name.replace('_', '-')} has no effect: {what} already exists and is not changed"
            )
