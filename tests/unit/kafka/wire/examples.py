"""Random values for any layout of the wire tables."""

from woodpecker.kafka.wire.generator import Array, Message, Number, Sized


def example(layout, rng, *, nulls=0.0):
    """Return a value. Where None is allowed, ``nulls`` is its probability."""
    if not isinstance(layout, Number) and layout.is_nullable and rng.random() < nulls:
        return None
    match layout:
        case Number("?"):
            return rng.random() < 0.5
        case Sized("text"):
            # The length of the last one takes two bytes as a varint.
            return rng.choices(["", "orders", "Größe", "x" * 127], [9, 9, 9, 1])[0]
        case Sized("blob") | Number("16s"):
            return rng.randbytes(16 if isinstance(layout, Number) else rng.randrange(9))
        case Sized("parts"):
            return [rng.randbytes(rng.randrange(9)) for _ in range(3)]
        case Array(element):
            return [example(element, rng, nulls=nulls) for _ in range(rng.randrange(1, 4))]
        case Message(cls, fields):
            return cls(**{name: example(one, rng, nulls=nulls) for name, one in fields.items()})
    # The numbers are small and not negative, because kio reads some as error codes or times.
    return rng.randrange(0, 83 if layout.code == "h" else 100)
