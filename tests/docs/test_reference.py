"""docs/reference/python.md is current, and covers every public name."""

import ast
import inspect
import re

import pytest
from tests.docs import reference

import woodpecker as wp

PAGE = reference.PAGE.read_text(encoding="utf-8")


def _public(*modules) -> list:
    found = (getattr(module, name) for module in modules for name in module.__all__)
    return [one for one in dict.fromkeys(found) if not inspect.ismodule(one)]


def _callables(thing) -> dict:
    """Return the public methods and properties that Woodpecker gives a class, by name."""
    own = [base for base in getattr(thing, "__mro__", ()) if "woodpecker" in base.__module__]
    return {
        name: getattr(thing, name)
        for base in own
        for name, value in vars(base).items()
        if not name.startswith("_")
        and (inspect.isfunction(value) or isinstance(value, property | classmethod))
    }


def test_the_page_is_current() -> None:
    is_current = reference.render() == PAGE
    assert is_current, "docs/reference/python.md is out of date: run `make reference`"


def test_every_public_name_and_method_is_on_the_page() -> None:
    titles = set(re.findall(r"^#{3,4} (?:wp\.)?(?:streaming\.)?(\S+)$", PAGE, re.MULTILINE))
    missing = []
    for thing in _public(wp, wp.streaming):
        missing += [thing.__name__] if thing.__name__ not in titles else []
        owners = [base.__name__ for base in getattr(thing, "__mro__", ())]
        missing += [
            f"{thing.__name__}.{name}"
            for name, member in _callables(thing).items()
            if not (member.__doc__ or "").startswith("Internal:")
            and not any(f"{owner}.{name}" in titles for owner in owners)
        ]
    assert not missing


def test_every_public_callable_has_a_docstring() -> None:
    things = _public(wp, wp.streaming, wp.blocking, wp.blocking.streaming)
    members = {
        f"{thing.__module__}.{thing.__name__}.{name}": member
        for thing in things
        for name, member in {"": thing, **_callables(thing)}.items()
    }
    assert len(members) > 200
    assert not [name for name, member in members.items() if not member.__doc__]


@pytest.mark.parametrize(
    ("docstring", "complaint"),
    [
        ("", "needs a docstring"),
        ("Send it. Raises: Closed.", "must start a line"),
        ("Send it.\n\nArgs:\n    data: The bytes.", "has no arguments"),
        ("Send it.\n\nRaises:\n    If it is closed.", "name: text"),
    ],
)
def test_a_malformed_docstring_is_refused(docstring: str, complaint: str) -> None:
    node = ast.parse(f"def send(payload: bytes) -> None: {docstring!r}").body[0]
    with pytest.raises(AssertionError, match=complaint):
        list(reference.function_section(reference.Signatures(), "woodpecker", node, "send"))
