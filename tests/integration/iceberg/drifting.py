"""Makes JSON and Avro payloads whose fields and types keep changing, each with its value.

Both formats are written by hand here, so that the values do not come from the product's decoders.
"""

import json
import math
import struct
from copy import deepcopy
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

NAMES = [*"abcdefgh", "id", "total", "items", "user"]
AVRO_NAMES = [*NAMES, "ID", "type", "key", "value", "element", "payload", "_deleted", "time_day"]
ODD_NAMES = [
    *AVRO_NAMES, "", " ", "a.b", "a b", "a_b", "a_b_2", "A", "1st", "_", "payload_type", "error",
    "raw_payload", "list", "größe", "GRÖSSE", "İd", "价格", "😀", 'say "hi"', "back\\", "nul\0",
    "two\nlines", 'The field "a"', "n" * 220, "n" * 240,
]  # fmt: skip
STRINGS = ["", "text", "12", "1.50", "null", '"', "é😀\0", "2026-01-31", "2026-01-31T12:00:00Z"]
BROKEN = [b"{", b"[1]", b"7", b'{"a": 1} x', b'{"a": 1}\n{"a": 2}', b"\xff", b'{"\\ud800": 1}']


@dataclass(frozen=True)
class Never:
    """An Avro date or time outside the years 1 to 9999."""

    count: int


def read_json(text):
    return json.loads(text, parse_float=Decimal, parse_constant=Decimal)


# --- JSON ---

# Each of these writes the JSON text of a single value.
USUAL = [
    lambda r: str(r.randint(-1000, 1000)),
    lambda r: str(r.randint(-(2**63), 2**63 - 1)),
    lambda r: str(r.randint(2**63, 2**64 - 1)),
    lambda r: f"{r.uniform(-99, 99):.2f}",
    lambda r: repr(r.random() * 10 ** r.randint(-30, 10)),
    lambda r: json.dumps(r.choice(STRINGS), ensure_ascii=r.random() < 0.5),
    lambda r: r.choice(["true", "false"]),
]
ODD = [
    lambda r: str(r.choice([1, -1]) * (r.choice([2**53, 2**63, 10**38, 10**50]) + r.randint(-1, 1))),
    lambda r: f"{r.randint(0, 9)}.{r.randrange(10**24):024}7",
    lambda r: r.choice(["20.0", "1e3", "-0.0", "1E400", "1e-400", "5e-324", "NaN", "-Infinity"]),
    lambda r: r.choice(["[]", "{}", "[null]", "[[]]", "[{}]", '{"a": null}', '[1, "a"]']),
    lambda r: r.choice(['"\\ud800"', '"7"', "null"]),
    lambda r: "{" + ", ".join(f'"u{r.randrange(9999)}x{n}": {n}' for n in range(r.choice([2, 210]))) + "}",
]  # fmt: skip


class Json:
    """Writes payloads of one shape, which is a tree of dicts, lists and writers of single values."""

    def __init__(self, random):
        self._random = random
        # Tame seeds get no column of JSON text, which would keep them off the fast path.
        self._is_wild = random.random() < 0.6
        self._shape = self._new_object(3)

    def _name(self):
        return self._random.choice(self._random.choice([NAMES, ODD_NAMES]))

    def _new_object(self, depth):
        return {self._name(): self._new(depth - 1) for _ in range(self._random.randint(1, 4))}

    def _new(self, depth):
        random = self._random
        draw = random.random()
        if depth > 0 and draw < 0.45:
            return self._new_object(depth) if draw < 0.25 else [self._new(depth - 1)]
        shape = random.choice(ODD if self._is_wild and draw > 0.85 else USUAL)
        if self._is_wild and 0.45 < draw < 0.48:
            for _ in range(random.choice([13, 15, 40])):
                shape = {self._name(): shape} if random.random() < 0.8 else [shape]
        return shape

    def drift(self):
        """Add, remove or replace a field at any depth."""
        random, place = self._random, self._shape
        while place and random.random() < 0.7:
            inner = random.choice(list(place.values()))
            while isinstance(inner, list):
                inner = inner[0]
            place = inner if isinstance(inner, dict) else place
        name = random.choice(list(place)) if place and random.random() < 0.4 else self._name()
        if place.pop(name, None) is None or random.random() < 0.6:
            place[name] = self._new(3)

    def message(self, noise):
        """Return a payload and its value, which is None if it is not one JSON object."""
        if self._random.random() < noise:
            return self._random.choice(BROKEN), None
        text = self._object(self._shape, noise)
        return text.encode(), read_json(text)

    def _object(self, shape, noise):
        names = [name for name in shape if self._random.random() < 0.9]
        self._random.shuffle(names)
        pairs = (f"{json.dumps(name)}: {self._text(shape[name], noise)}" for name in names)
        return "{" + ", ".join(pairs) + "}"

    def _text(self, shape, noise):
        random = self._random
        if random.random() < noise:
            return random.choice(USUAL + ODD)(random)
        if random.random() < 0.05:
            return "null"
        if isinstance(shape, dict):
            return self._object(shape, noise)
        if isinstance(shape, list):
            count = random.choice([0, 1, 1, 1, 2, 2])
            return "[" + ", ".join(self._text(shape[0], noise) for _ in range(count)) + "]"
        return shape(random)


# --- Avro ---

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
FIRST_DAY, LAST_DAY = -719_162, 2_932_896
PER_SECOND = {"millis": 10**3, "micros": 10**6}
PRIMITIVES = ["boolean", "int", "long", "float", "double", "string", "bytes"]
LOGICAL = [
    ("int", "date"), ("int", "time-millis"), ("long", "time-micros"), ("string", "uuid"),
    *(("long", f"{local}timestamp-{unit}") for local in ("", "local-") for unit in (*PER_SECOND, "nanos")),
]  # fmt: skip
PROMOTIONS = {"int": "long", "long": "double", "float": "double", "string": "bytes"}


def _long(number):
    rest, encoded = (number << 1) ^ (number >> 63), b""
    while rest > 0x7F:
        encoded, rest = encoded + bytes([rest & 0x7F | 0x80]), rest >> 7
    return encoded + bytes([rest])


def _sized(data):
    return _long(len(data)) + data


class Avro:
    """Writes payloads in the versions of a few records. ``register`` returns a schema's head."""

    def __init__(self, random, register):
        self._random, self._register = random, register
        self._count = 0
        self._versions, self._with_names = [], set()
        for _ in range(random.randint(1, 3)):
            self._add(self._record(2))

    def _add(self, schema):
        self._versions.append((self._register(schema), schema))

    def _named(self, kind, **more):
        self._count += 1
        return {"type": kind, "name": f"shop.T{self._count}", **more}

    def _record(self, depth):
        names = self._random.sample(AVRO_NAMES, self._random.randint(1, 5))
        fields = [{"name": name, "type": self._type(depth)} for name in names]
        record = self._named("record", fields=fields)
        if self._random.random() < 0.15:
            fields.append({"name": "next", "type": ["null", record["name"]]})
        return record

    def _type(self, depth):
        random = self._random
        if random.random() < 0.6:
            return self._single(depth)
        branches = {"null": "null"}
        for kind in (self._single(depth) for _ in range(random.choice([1, 1, 1, 2, 3]))):
            branches[kind if isinstance(kind, str) else kind.get("name", kind["type"])] = kind
        return list(branches.values())

    def _single(self, depth):
        random = self._random
        match random.randrange(13 if depth else 9):
            case 0 | 1 | 2 | 3:
                return random.choice(PRIMITIVES)
            case 4 | 5 | 6:
                return dict(zip(("type", "logicalType"), random.choice(LOGICAL), strict=True))
            case 7:
                precision, scale = random.choice([(6, 2), (20, 4), (38, 0), (50, 10)])
                return {"type": "bytes", "logicalType": "decimal"} | {
                    "precision": precision,
                    "scale": scale,
                }
            case 8:
                return random.choice([
                    self._named("enum", symbols=["A", "B"]),
                    self._named("fixed", size=3),
                    self._named("fixed", size=12, logicalType="duration"),
                ])  # fmt: skip
            case 9:
                return {"type": "array", "items": self._type(depth - 1)}
            case 10:
                return {"type": "map", "values": self._type(depth - 1)}
        return self._record(depth - 1)

    def drift(self):
        """Register a version in which a field is new, gone, promoted or of another type."""
        random = self._random
        schema = deepcopy(random.choice(self._versions)[1])
        fields = random.choice(list(_records(_types(schema)).values()))["fields"]
        field = random.choice(fields)
        unused = [name for name in AVRO_NAMES if all(name != one["name"] for one in fields)]
        match random.randrange(5):
            case 0 if len(fields) > 1:
                fields.remove(field)
            case 1 | 2:
                field["type"] = PROMOTIONS.get(str(field["type"])) or self._type(1)
            case _:
                fields.append({"name": random.choice(unused), "type": self._type(2)})
        self._add(schema)

    def message(self):
        """Return a payload and its value, which is None if it is damaged."""
        head, schema = self._random.choice(self._versions[-4:])
        unions = [_records(one) for one in _types(schema) if isinstance(one, list)]
        self._with_names = {name for records in unions if len(records) > 1 for name in records}
        data, value = self._write(schema, _records(_types(schema)))
        if self._random.random() < 0.03:
            return head + data + b"\0", None
        return head + data, {"_record_name": schema["name"]} | value

    def lookalike(self):
        """Return JSON with one of Avro's fields, whose value a lenient reader might convert."""
        field = self._random.choice(self._random.choice(self._versions)[1]["fields"])
        value = {field["name"]: self._random.choice([*STRINGS, 7, 20_260_131, 1_700_000_000])}
        return json.dumps(value).encode(), value

    def _write(self, kind, records, depth=0):
        random = self._random
        if isinstance(kind, list):
            at = 0 if depth > 6 else random.randrange(len(kind))
            data, value = self._write(kind[at], records, depth + 1)
            return _long(at) + data, value
        if isinstance(kind, str):
            kind = records.get(kind, {"type": kind})
        if kind["type"] == "record":
            parts = {
                one["name"]: self._write(one["type"], records, depth) for one in kind["fields"]
            }
            data = b"".join(data for data, _ in parts.values())
            named = {"_record_name": kind["name"]} if kind["name"] in self._with_names else {}
            return data, named | {name: value for name, (_, value) in parts.items()}
        if kind["type"] not in ("array", "map"):
            return _write_single(random, kind)
        keys = random.sample([*AVRO_NAMES, "", "a.b"], random.randrange(3))
        parts = [self._write(kind.get("items") or kind["values"], records, depth) for _ in keys]
        values = [value for _, value in parts]
        heads = [_sized(key.encode()) if "values" in kind else b"" for key in keys]
        data = b"".join(head + data for head, (data, _) in zip(heads, parts, strict=True))
        data = (_long(len(keys)) + data if keys else b"") + b"\0"
        return data, dict(zip(keys, values, strict=True)) if "values" in kind else values


def _types(kind):
    """Yield a type and all types inside it."""
    yield kind
    inner = kind if isinstance(kind, list) else []
    if isinstance(kind, dict):
        inner = [field["type"] for field in kind.get("fields", ())]
        inner += [kind[name] for name in ("items", "values") if name in kind]
    for one in inner:
        yield from _types(one)


def _records(kinds):
    return {one["name"]: one for one in kinds if isinstance(one, dict) and "fields" in one}


def _write_single(random, kind):
    logical = kind.get("logicalType", "")
    if logical == "decimal":
        limit = 10 ** random.randint(1, kind["precision"]) - 1
        digits = random.randint(-limit, limit)
        return _sized(digits.to_bytes(24, signed=True)), Decimal(f"{digits}e-{kind['scale']}")
    if logical == "date" or logical.endswith(tuple(PER_SECOND)):
        return _write_time(random, logical)
    match kind["type"]:
        case "null":
            data, value = b"", None
        case "boolean":
            value = random.random() < 0.5
            data = bytes([value])
        case "int" | "long":
            limit = 2**31 if kind["type"] == "int" else 2**63
            value = random.choice([0, 7, 20_260_131, 1_700_000_000, -limit, limit - 1])
            data = _long(value)
        case "float" | "double":
            form = "<f" if kind["type"] == "float" else "<d"
            data = struct.pack(form, random.choice([0.1, -2.5, 3, 2**60, math.nan, -math.inf]))
            [value] = struct.unpack(form, data)
        case "string":
            value = random.choice(STRINGS)
            data = _sized(value.encode())
        case "bytes":
            value = random.choice([b"", b"text", b"\xff\0"])
            data = _sized(value)
        case "enum":
            data, value = random.choice([(_long(0), "A"), (_long(1), "B")])
        case _:
            data = value = random.randbytes(kind["size"])
    return data, value


def _write_time(random, logical):
    day = random.choice([FIRST_DAY, -1, 0, 20_484, 20_485, LAST_DAY, LAST_DAY + 1])
    if logical == "date":
        return _long(day), Never(day) if day > LAST_DAY else date(1970, 1, 1) + timedelta(day)
    per_second = PER_SECOND[logical.rpartition("-")[2]]
    day = 0 if logical.startswith("time-") else day
    count = day * 86_400 * per_second + random.choice([0, random.randrange(86_400 * per_second)])
    if day > LAST_DAY:
        return _long(count), Never(count)
    moment = EPOCH + timedelta(microseconds=count * 10**6 // per_second)
    if logical.startswith("time-"):
        return _long(count), moment.time()
    return _long(count), moment.replace(tzinfo=None) if logical.startswith("local") else moment
