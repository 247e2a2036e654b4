"""A ``dataclass`` decorator that compiles each method when it is first used.

The standard decorator compiles six methods for a frozen class, which takes about a millisecond.
A server defines 600 such classes, and never calls most of those methods. The classes made here are
ordinary dataclasses, and the standard library still generates their methods.
"""

import copy
import dataclasses
import sys
from functools import partial
from types import FunctionType
from typing import TYPE_CHECKING, Any

__all__ = ["dataclass"]

# This module changes the undocumented ``__dataclass_params__``, so newer versions of Python get the
# standard decorator. Raise this when tests/unit/base/test_lazy_dataclasses.py has passed on one.
NEWEST_TESTED_PYTHON = (3, 15)
NO_METHODS = {"init": False, "repr": False, "eq": False}
# The attributes that are deferred, each with the options that make the standard decorator add it.
OPTIONS_FOR = {
    "__doc__": {"init": True},
    "__init__": {"init": True, "slots": True},
    "__repr__": {"repr": True},
    "__eq__": {"eq": True},
    "__hash__": {"unsafe_hash": True},
    "__getstate__": {"frozen": True, "slots": True},
    "__setstate__": {"frozen": True, "slots": True},
}
GENERATED_METHODS = {*OPTIONS_FOR, "__setattr__", "__delattr__"} - {"__doc__"}


class _Deferred:
    """Stands for one attribute of a class, and replaces itself with it when it is first read."""

    __slots__ = ("_cls", "_name")

    def __init__(self, cls: type, name: str) -> None:
        self._cls, self._name = cls, name

    def __get__(self, instance: object, owner: type | None = None) -> object:
        value = _generate(self._cls, self._name)
        setattr(self._cls, self._name, value)
        return value.__get__(instance, owner) if isinstance(value, FunctionType) else value


def _generate(cls: Any, name: str) -> object:  # noqa: ANN401  a dataclass
    """Takes the attribute from a standard dataclass with the same name and fields."""
    fields = cls.__dataclass_fields__
    namespace = {key: copy.copy(field) for key, field in fields.items()} | {
        "__annotations__": {key: field.type for key, field in fields.items()},
        "__module__": cls.__module__,
        "__qualname__": cls.__qualname__,
        "__doc__": None if name == "__doc__" else cls.__name__,
    }
    if hasattr(cls, "__post_init__"):
        namespace["__post_init__"] = cls.__post_init__
    options = NO_METHODS | OPTIONS_FOR[name]
    if name == "__init__":
        options["frozen"] = cls.__dataclass_params__.frozen
    return getattr(dataclasses.dataclass(**options)(type(cls.__name__, (), namespace)), name)


def _freeze(cls: Any) -> None:  # noqa: ANN401  a dataclass
    def refuse_to_set(self: object, name: str, value: object) -> None:
        if type(self) is cls or name in cls.__dataclass_fields__:
            raise dataclasses.FrozenInstanceError(f"cannot assign to field {name!r}")
        super(cls, self).__setattr__(name, value)

    def refuse_to_delete(self: object, name: str) -> None:
        if type(self) is cls or name in cls.__dataclass_fields__:
            raise dataclasses.FrozenInstanceError(f"cannot delete field {name!r}")
        super(cls, self).__delattr__(name)

    cls.__setattr__, cls.__delattr__ = refuse_to_set, refuse_to_delete


def _is_usual(cls: type, options: dict[str, bool]) -> bool:
    """Whether the class is of the one common kind. The others are left to the standard decorator."""
    return (
        options.get("slots", False)
        and options.keys() <= {"frozen", "slots", "kw_only"}
        and not dataclasses.is_dataclass(cls)
        and GENERATED_METHODS.isdisjoint(vars(cls))
    )


def _decorate(cls: type, **options: bool) -> type:
    if sys.version_info[:2] > NEWEST_TESTED_PYTHON or not _is_usual(cls, options):
        return dataclasses.dataclass(**options)(cls)
    is_frozen = options.pop("frozen", False)
    deferred = ["__init__", "__repr__", "__eq__"]
    if not cls.__doc__:
        # The standard decorator would make a docstring from the signature now.
        cls.__doc__ = cls.__name__
        deferred.append("__doc__")
    made: Any = dataclasses.dataclass(**NO_METHODS, **options)(cls)
    # Subclasses and pprint read here what kind of dataclass this is.
    params = made.__dataclass_params__
    params.init, params.repr, params.eq, params.frozen = True, True, True, is_frozen
    if is_frozen:
        _freeze(made)
        deferred += ["__hash__", "__getstate__", "__setstate__"]
    else:
        made.__hash__ = None
    for name in deferred:
        setattr(made, name, _Deferred(made, name))
    return made  # type: ignore[no-any-return]


if TYPE_CHECKING:
    from dataclasses import dataclass
else:

    def dataclass(cls: type | None = None, /, **options: bool) -> object:
        """Works like ``dataclasses.dataclass``."""
        return partial(_decorate, **options) if cls is None else _decorate(cls, **options)
