"""Random values for any layout of the wire tables."""

from __future__ import annotations

from woodpecker.kafka.wire.generator import Array, Message, Number, Sized


def example(layout, rng, *, nulls=0.0):
    """Return a value. Where None is allowed, ``nulls`` is its probability."""
    if isinstance(layout, Sized | Array) and layout.is_nullable and rng.random() < nulls:
        return None
    match layout:
        case Number("?"):
            return rng.random() < 0.5
        case Sized("text"):
            return rng.choice(["", "orders", "Größe"])
        case Sized("blob"):
            return rng.randbytes(rng.randrange(9))
        case Sized("parts"):
            return [rng.randbytes(rng.randrange(9)) for _ in range(3)]
        case Array(element):
            return [example(element, rng, nulls=nulls) for _ in range(rng.randrange(1, 4))]
        case Message(cls, fields):
            return cls(**{name: example(one, rng, nulls=nulls) for name, one in fields.items()})
    # The numbers are small and not negative, because kio reads some as error codes or times.
    return rng.randrange(0, 83 if layout.code == "h" else 100)
