"""Names the subscription of a sink, and the columns for the fields of payloads."""

import json
import re
from collections.abc import Iterable
from contextlib import suppress

SUBSCRIPTION_PREFIX = "iceberg:"
TABLE_CHARS = 120
# Glue refuses longer names and comments.
COMMENT_CHARS = 255

_FIELD, _JSON_OF_FIELD = "The field ", "JSON text of the field "
# An extra column has a name among the fields that no real field has, thanks to these noncharacters.
_MARK = "\ufdd0extra\ufdd1"
AS_JSON = "json"
OTHER_FIELDS = f"other{_MARK}fields"
_PARTIAL = " (only this type)"
_OTHER_FIELDS_COMMENT = "JSON text of the fields that have no column"
_EXTRA_COMMENT = re.compile(r'Other values \((\w+)\) of the field ("(?:[^"\\]|\\.)*")')
_COMMENT = re.compile(rf'({_FIELD}|{_JSON_OF_FIELD})("(?:[^"\\]|\\.)*")')


def subscription_name(table: str, token: str) -> str:
    """Return a name that tells this table from one of the same name, in any catalog."""
    plain = re.sub(r"[^A-Za-z0-9._-]", "_", table)[:TABLE_CHARS]
    return f"{SUBSCRIPTION_PREFIX}{plain}:{token[:8]}"


def table_of(subscription: str) -> str | None:
    """Return the table that a subscription is named after, or None if it is not a sink's."""
    found = re.fullmatch(rf"{SUBSCRIPTION_PREFIX}([^:]+):[^:]+", subscription)
    return found[1] if found else None


def extra_name(field: str, label: str) -> str:
    """Name the place for those values of a field that need another type, such as ``double``."""
    return f"{field}{_MARK}{label}"


def parse_extra(name: str) -> tuple[str, str] | None:
    """Return the field and the label in the name of an extra column, or None for any other name."""
    field, mark, label = name.partition(_MARK)
    return (field, label) if mark else None


def column_name(field: str, taken: Iterable[str], reserved: Iterable[str] = ()) -> str:
    """Return a name that every SQL engine accepts, and tells from the others despite their case."""
    name = re.sub(r"\W", "_", field.replace(_MARK, "_"))
    if not name[:1].isalpha() and not name.startswith("_"):
        name = f"_{name}"
    if _folded(name) in set(map(_folded, reserved)):
        name = f"payload_{name}"
    used = set(map(_folded, taken))
    numbered = (name if number == 1 else f"{name}_{number}" for number in range(1, len(used) + 2))
    return next(candidate for candidate in numbered if _folded(candidate) not in used)


def _folded(name: str) -> str:
    # Java, and therefore Spark, also takes this Turkish letter for an i.
    return name.replace("İ", "i").upper().casefold()


def comment_for(field: str, column: str, *, is_json: bool) -> str | None:
    """Return the comment from which ``source_of`` learns what the name and type do not tell."""
    if field == OTHER_FIELDS:
        return _OTHER_FIELDS_COMMENT
    if extra := parse_extra(field):
        return f"Other values ({extra[1]}) of the field {json.dumps(extra[0], ensure_ascii=False)}"
    if field == column and not is_json:
        return None
    return (_JSON_OF_FIELD if is_json else _FIELD) + json.dumps(field, ensure_ascii=False)


def split_fields(names: Iterable[str]) -> set[str]:
    """Return the fields that have valid values in an extra column, given all names in one object."""
    return {extra[0] for extra in map(parse_extra, names) if extra and extra[1] != AS_JSON}


def is_partial(comment: str | None) -> bool:
    """Return whether a column's comment says that the field has further columns."""
    found = _COMMENT.match(comment or "")
    return found is not None and found.string.startswith(_PARTIAL, found.end())


def partial_comment(field: str, comment: str | None) -> str:
    """Return the comment of a column that holds only some values. The user's own text stays."""
    if found := _COMMENT.match(comment or ""):
        own, rest = found[0], found.string[found.end() :].removeprefix(_PARTIAL)
    else:
        own, rest = (
            _FIELD + json.dumps(field, ensure_ascii=False),
            f". {comment}" if comment else "",
        )
    return (own + _PARTIAL + rest)[: max(COMMENT_CHARS, len(comment or ""))]


def can_name(field: str) -> bool:
    """Return whether the field of a payload can have a column of its name."""
    return _MARK not in field and has_short_comment(field)


def has_short_comment(name: str) -> bool:
    """Return whether every catalog accepts the comment of a field's column, or of an extra one."""
    return len(comment_for(name, "", is_json=True) or "") <= COMMENT_CHARS


def source_of(column: str, comment: str | None) -> tuple[str, bool]:
    """Return the field that a column holds, and whether it holds it as JSON text."""
    if (comment or "").startswith(_OTHER_FIELDS_COMMENT):
        return OTHER_FIELDS, True
    with suppress(ValueError):
        if found := _EXTRA_COMMENT.match(comment or ""):
            return extra_name(json.loads(found[2]), found[1]), found[1] == AS_JSON
        if found := _COMMENT.match(comment or ""):
            return json.loads(found[2]), found[1] == _JSON_OF_FIELD
    return column, False
