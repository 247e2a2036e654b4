"""How a step is declared, drawn at random, printed and parsed."""

import ast
from dataclasses import dataclass, field, fields, replace

KINDS = {}


def one_of(*values):
    """Declare a field of a step. The first value is its default, which shrinking prefers."""
    return field(default=values[0], metadata={"values": values})


class Step:
    """Does something to both the service and the reference, and compares the results.

    A step must be valid in every state, because shrinking removes the steps around it. It takes a
    partition's number modulo the count, for example, and does nothing if it has nothing to act on.
    """

    weight = 1

    def __init_subclass__(cls):
        KINDS[cls.__name__] = dataclass(frozen=True, kw_only=True, repr=False)(cls)

    async def run(self, trial):
        raise NotImplementedError

    @classmethod
    def choices(cls):
        return {one.name: one.metadata["values"] for one in fields(cls) if one.metadata}

    def _changed_fields(self):
        return [one for one in fields(self) if getattr(self, one.name) != one.default]

    def simpler(self):
        """Return the variants of this step in which one more field has its default."""
        return [replace(self, **{one.name: one.default}) for one in self._changed_fields()]

    def __repr__(self):
        arguments = (f"{one.name}={getattr(self, one.name)!r}" for one in self._changed_fields())
        return f"{type(self).__name__}({', '.join(arguments)})"


def parse(text):
    """Return the steps of a text such as ``Setup(); Send(count=3)``."""
    calls = [statement.value for statement in ast.parse(text.strip()).body]
    return [
        KINDS[call.func.id](**{one.arg: ast.literal_eval(one.value) for one in call.keywords})
        for call in calls
    ]
