"""Describes the payloads and values that do not fit a table."""

from enum import Enum, auto

import msgspec
import pyarrow as pa

from woodpecker.tables.arrow.times import expected_form
from woodpecker.tables.schemas.avro_types import OutOfRangeTime, stored_number

VALUE_CHARS = 80
_encode = msgspec.json.Encoder(enc_hook=stored_number).encode


class Cause(Enum):
    """Why something does not fit, which decides the remedy."""

    UNKNOWN_FIELD = auto()
    # The field has the type null, because it has had no value so far.
    UNTYPED_FIELD = auto()
    WRONG_TYPE = auto()
    # No other schema would help.
    MALFORMED = auto()


class Misfit(msgspec.Struct, frozen=True, gc=False):
    """One thing that is wrong with a payload."""

    cause: Cause
    reason: str


# Each misfit comes with the index of its value in the column that was being built.
type Misfits = list[tuple[int, Misfit]]


def malformed(reasons: dict[int, str]) -> Misfits:
    """Return the misfits of the payloads that could not be decoded."""
    return [(row, Misfit(Cause.MALFORMED, reason)) for row, reason in reasons.items()]


class TooPrecise(ValueError):
    """A time has the right form, but its column would round it."""


def wrong_value(
    path: str,
    value: object,
    kind: pa.DataType,
    *,
    is_strict: bool = False,
    error: Exception | None = None,
) -> Misfit:
    """Explain why a column of type ``kind`` cannot hold ``value``, whose conversion raised ``error``."""
    if isinstance(value, OutOfRangeTime):
        reason = f"the field {path!r} is {value.number}, which is a time outside {value.limits}"
        return Misfit(Cause.WRONG_TYPE, reason)
    try:
        shown = repr(value) if isinstance(value, float) else _encode(value).decode()
    except UnicodeError:
        return Misfit(Cause.MALFORMED, f"the field {path!r} is not valid UTF-8")
    except ValueError:
        return Misfit(Cause.MALFORMED, f"the field {path!r} has a number with too many digits")
    except RecursionError:
        return Misfit(Cause.MALFORMED, f"the field {path!r} is nested too deeply")
    except TypeError:
        # Of all decoded values, only ``Repeated`` has no JSON form.
        return Misfit(Cause.MALFORMED, f"the field {path!r}, or one inside it, occurs twice")
    if len(shown) > VALUE_CHARS:
        shown = f"{shown[:VALUE_CHARS]}..."
    if pa.types.is_null(kind):
        return Misfit(Cause.UNTYPED_FIELD, f"the field {path!r} is {shown}, but has no type yet")
    name = str(kind).partition("<")[0]
    problem = "cannot hold that"
    if isinstance(error, TooPrecise):
        problem = "is less precise, and nothing is rounded"
    elif pa.types.is_temporal(kind):
        problem = "converts other types only if the schema option names the field"
        problem = problem if is_strict else f"needs {expected_form(kind)}"
    return Misfit(Cause.WRONG_TYPE, f"the field {path!r} is {shown}, but its type {name} {problem}")
