"""Our ``dataclass`` decorator makes classes that behave like those of the standard one."""

import copy
import dataclasses
import inspect
import pickle
import pprint
import sys
import typing
from dataclasses import KW_ONLY, FrozenInstanceError, InitVar, field
from itertools import product
from pathlib import Path
from typing import ClassVar, Generic, TypeVar

import msgspec
import pytest

from woodpecker.base import lazy_dataclasses

T = TypeVar("T")
FROZEN = {"frozen": True, "slots": True}
OPTIONS = [
    FROZEN, FROZEN | {"kw_only": True}, FROZEN | {"order": True}, FROZEN | {"eq": False},
    {"slots": True}, {"frozen": True}, {},
]  # fmt: skip


@pytest.fixture(autouse=True)
def _be_lazy_on_any_python(monkeypatch):
    monkeypatch.setattr(lazy_dataclasses, "NEWEST_TESTED_PYTHON", sys.version_info[:2])


def define(decorator):
    @decorator
    class Sample(Generic[T]):
        LIMIT: ClassVar[int] = 3
        name: str
        path: Path | None = None
        _: KW_ONLY
        tags: tuple[str, ...] = field(default_factory=tuple)
        secret: str = field(default="", repr=False, compare=False)
        level: int = field(default=7, init=False)
        is_checked: InitVar[bool] = True

        def __post_init__(self, is_checked):
            if is_checked and not self.name:
                raise ValueError("no name")

    return Sample


def define_plain(decorator):
    @decorator
    class Sample:
        name: str
        tags: tuple[str, ...] = field(default=(), kw_only=True)
        path: Path | None = None
        secret: str = field(default="", repr=False, compare=False)

    return Sample


def define_subclass(cls):
    @dataclasses.dataclass(frozen=cls.__dataclass_params__.frozen)
    class Longer(cls):
        more: int = 1

    return Longer


def assign(value, name):
    setattr(value, name, "b")
    return getattr(value, name)


def pickled(cls):
    with pytest.MonkeyPatch.context() as patch:
        cls.__qualname__ = "Sample"
        patch.setitem(globals(), "Sample", cls)
        stored = pickle.dumps(cls(name="a", tags=("x",)))
        return stored, repr(pickle.loads(stored))


USES = {
    "init": lambda cls: dataclasses.asdict(cls(name="a", tags=("x",))),
    "positional": lambda cls: dataclasses.astuple(cls("a", Path("b"))),
    "missing argument": lambda cls: cls(),
    "post init": lambda cls: cls(name="").name,
    "init var": lambda cls: cls(name="", is_checked=False).name,
    "repr": lambda cls: repr(cls(name="a", secret="s")),
    "pprint": lambda cls: pprint.pformat(cls(name="a" * 90)),
    "equal": lambda cls: [cls(name="a") == each for each in (cls(name="a", secret="s"), "a")],
    "unequal": lambda cls: cls(name="a") != cls(name="b"),
    "order": lambda cls: cls(name="a") < cls(name="b"),
    "hash": lambda cls: len({cls(name="a"), cls(name="a", secret="s"), cls(name="b")}),
    "assign": lambda cls: assign(cls(name="a"), "name"),
    "delete": lambda cls: delattr(cls(name="a"), "name"),
    "replace": lambda cls: repr(dataclasses.replace(cls(name="a"), name="b")),
    "copy": lambda cls: repr(copy.deepcopy(cls(name="a"))),
    "pickle": pickled,
    "json": lambda cls: msgspec.json.encode(cls(name="a")),
    "signature": lambda cls: str(inspect.signature(cls)),
    "hints": lambda cls: typing.get_type_hints(cls.__init__)["path"],
    "docstring": lambda cls: cls.__doc__,
    "class": lambda cls: (repr(cls.__dataclass_params__), cls.__match_args__, dir(cls)),
    "subclass": lambda cls: repr(define_subclass(cls)(name="a", more=2)),
    "plain subclass": lambda cls: repr(type("Plain", (cls,), {})(name="a")),
}


def outcome(use, cls):
    try:
        return use(cls)
    except (AttributeError, TypeError, ValueError) as error:
        return type(error), str(error)


@pytest.mark.parametrize("name", USES)
def test_a_class_behaves_like_a_standard_one_at_first_use_and_later(name):
    for make, options in product((define, define_plain), OPTIONS):
        ours = make(lazy_dataclasses.dataclass(**options))
        expected = outcome(USES[name], make(dataclasses.dataclass(**options)))
        assert [outcome(USES[name], ours) for _ in range(2)] == [expected, expected], options


def test_a_frozen_value_takes_no_new_attribute_but_one_of_a_plain_subclass_does():
    cls = define(lazy_dataclasses.dataclass(**FROZEN))
    with pytest.raises(FrozenInstanceError):
        cls(name="a").other = 1
    assert cls[int](name="a").name == "a"  # This tries to set the attribute __orig_class__.
    plain = type("Plain", (cls,), {})(name="a")
    assert assign(plain, "other") == "b"
    del plain.other
    with pytest.raises(FrozenInstanceError):
        plain.name = "b"


def test_methods_that_a_class_defines_or_inherits_are_respected():
    @lazy_dataclasses.dataclass(**FROZEN)
    class Base:
        name: str

    @lazy_dataclasses.dataclass(**FROZEN)
    class Derived(Base):
        size: int

    @lazy_dataclasses.dataclass(**FROZEN)
    class Hidden:
        name: str

        def __repr__(self):
            return "hidden"

    assert dataclasses.astuple(Derived("a", 1)) == ("a", 1)
    assert Derived("a", 1) != Derived("a", 2)
    assert repr(Hidden("a")) == "hidden"


def test_an_untested_python_gets_the_standard_decorator(monkeypatch):
    monkeypatch.setattr(lazy_dataclasses, "NEWEST_TESTED_PYTHON", (3, 10))
    cls = define(lazy_dataclasses.dataclass(**FROZEN))
    assert all(inspect.isfunction(vars(cls)[name]) for name in ("__init__", "__repr__", "__eq__"))


def test_only_the_methods_that_are_used_are_compiled():
    cls = define(lazy_dataclasses.dataclass(**FROZEN))

    def compiled():
        names = ("__init__", "__repr__", "__eq__", "__hash__")
        return [name for name in names if inspect.isfunction(vars(cls)[name])]

    assert compiled() == []
    value = cls(name="a")
    assert compiled() == ["__init__"]
    hash(value)
    assert compiled() == ["__init__", "__hash__"]
