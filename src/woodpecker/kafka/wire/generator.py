"""Generates the Python source that reads or writes one version of one of Kafka's messages.

A message becomes a single function, with the messages inside it as nested loops. Adjacent numbers,
including the length of the text or array that follows them, take one ``struct`` call. The source is
made only from the declarations in this package, and never from anything that a client has sent.

``_read_length`` and ``_write_length`` are the only places that know how a length is encoded, and
only the two ``_message`` methods and ``_rows`` know where a message ends. The flexible versions
differ in just these two respects: lengths are varints, and every message ends with tagged fields.
"""

import linecache
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.kafka.wire.encoded import Encoded, Rows, UsualTopics
from woodpecker.kafka.wire.varints import (
    ELEMENTS_MAX,
    NO_TAGS,
    Malformed,
    read_varint,
    skip_tags,
    varint,
)

TEXT_MAX_BYTES = 0x7FFF  # as in Kafka, so that every text fits into the older versions too


@dataclass(frozen=True, slots=True)
class Number:
    """A value of fixed size. ``code`` is its format in ``struct``."""

    code: str


@dataclass(frozen=True, slots=True)
class Sized:
    """Bytes that follow their length. ``form`` is "text", "blob" or "parts"."""

    form: str
    is_nullable: bool = False


@dataclass(frozen=True, slots=True)
class Array:
    """Elements that follow their count.

    With ``stays_encoded``, the writer also accepts ``Encoded``, and the reader returns ``Rows`` if
    the elements are messages of numbers only, or topics with such an array.
    """

    element: Layout
    is_nullable: bool = False
    stays_encoded: bool = False


@dataclass(frozen=True, slots=True)
class Message:
    """The fields that one version of the message ``cls`` has, by name and in wire order."""

    cls: type
    fields: dict[str, Layout]
    is_nullable: bool = False


Layout = Number | Sized | Array | Message


def _length_code(layout: Sized | Array) -> str:
    return "h" if isinstance(layout, Sized) and layout.form == "text" else "i"


def _row_bytes(layout: Layout) -> int:
    """Return the size of a message that has only numbers, and 0 for any other layout."""
    fields = layout.fields.values() if isinstance(layout, Message) else ()
    codes = [field.code for field in fields if isinstance(field, Number)]
    return struct.calcsize(">" + "".join(codes)) if len(codes) == len(fields) else 0


def _topic_row_bytes(layout: Layout) -> int:
    """Return the size of a row if the layout is a name or an id and an array of rows, or else 0."""
    match [*layout.fields.values()] if isinstance(layout, Message) else ():
        case [Sized("text", False) | Number("16s"), Array(row, False, True)]:
            return _row_bytes(row)
    return 0


class _Source:
    """Collects the lines of one function and the objects that they refer to."""

    def __init__(self, signature: str) -> None:
        self._lines = [f"def generated({signature}):"]
        self._depth = 1
        self._globals: dict[str, Any] = {"Malformed": Malformed, "StructError": struct.error}
        self._variables = 0

    def add(self, line: str) -> None:
        self._lines.append("    " * self._depth + line)

    @contextmanager
    def block(self, head: str) -> Iterator[None]:
        self.add(head)
        self._depth += 1
        yield
        self._depth -= 1

    def variable(self, hint: str) -> str:
        self._variables += 1
        return f"{hint}_{self._variables}"

    def constant(self, hint: str, value: object) -> str:
        self._globals[hint] = value
        return hint

    def packer(self, codes: str, method: str) -> str:
        name = f"{method}_{codes.replace('?', 'B')}"
        return self.constant(name, getattr(struct.Struct(">" + codes), method))

    def compiled(self, title: str) -> Any:  # noqa: ANN401  the caller knows the signature
        """Compile the function. Tracebacks and ``inspect.getsource`` can show its lines."""
        text, filename = "\n".join(self._lines) + "\n", f"<{title}>"
        linecache.cache[filename] = len(text), None, text.splitlines(keepends=True), filename
        exec(compile(text, filename, "exec"), self._globals)  # noqa: S102  made from our tables
        return self._globals["generated"]


class _Reader:
    """Generates ``read(data, at)``, which returns the message that begins at ``data[at]``."""

    def __init__(self, message: Message, *, is_flexible: bool) -> None:
        self.source = source = _Source("data, at=0")
        self._is_flexible = is_flexible
        # These numbers come next on the wire and are not unpacked yet, by the names that they get.
        self._pending: dict[str, str] = {}
        source.add("end, elements = len(data), 0")
        with source.block("try:"):
            value = self._message(message)
            self._unpack()
            source.add(f"return {value}")
        with source.block("except (StructError, IndexError):"):
            source.add("raise Malformed(f'a message of {end} bytes lacks a field') from None")
        with source.block("except UnicodeDecodeError as error:"):
            source.add("raise Malformed('a text that is not UTF-8') from error")

    def _value(self, layout: Layout, hint: str) -> str:
        """Add the lines that read a value. Return its expression, valid after ``_unpack``."""
        if isinstance(layout, Message):
            return self._nullable(layout, hint) if layout.is_nullable else self._message(layout)
        name = self.source.variable(hint)
        if isinstance(layout, Number):
            self._pending[name] = layout.code
            return name
        size = self._read_length(layout)
        if layout == Sized("parts"):
            self.source.add(f"{size} = 0 if {size} == -1 else {size}")
        if not layout.is_nullable:
            self._content(layout, name, size)
            return name
        with self.source.block(f"if {size} == -1:"):
            self.source.add(f"{name} = None")
        with self.source.block("else:"):
            self._content(layout, name, size)
        return name

    def _message(self, message: Message) -> str:
        values = [f"{name}={self._value(field, name)}" for name, field in message.fields.items()]
        if self._is_flexible:
            self._skip_tags()
        return f"{self.source.constant(message.cls.__name__, message.cls)}({', '.join(values)})"

    def _skip_tags(self) -> None:
        self._unpack()
        skip = self.source.constant("skip_tags", skip_tags)
        self.source.add(
            f"at, elements = {skip}(data, at, elements) if data[at] else (at + 1, elements)"
        )

    def _nullable(self, message: Message, hint: str) -> str:
        """Read a message that follows one byte, which is negative if the message is absent."""
        name, marker = self.source.variable(hint), self.source.variable("marker")
        self._pending[marker] = "b"
        self._unpack()
        self.source.add(f"{name} = None")
        with self.source.block(f"if {marker} >= 0:"):
            value = self._message(message)
            self._unpack()
            self.source.add(f"{name} = {value}")
        return name

    def _read_length(self, layout: Sized | Array) -> str:
        """Return the variable that holds the length, which is -1 for None."""
        source, size = self.source, self.source.variable("size")
        if not self._is_flexible:
            self._pending[size] = _length_code(layout)
            self._unpack()
            return size
        self._unpack()
        read = source.constant("read_varint", read_varint)
        source.add(f"{size}, at = (data[at], at + 1) if data[at] < 128 else {read}(data, at)")
        source.add(f"{size} -= 1")
        if _length_code(layout) == "h":
            with source.block(f"if {size} > {TEXT_MAX_BYTES}:"):
                source.add(f"raise Malformed(f'a text of {{{size}}} bytes')")
        return size

    def _unpack(self) -> None:
        if self._pending:
            names, codes = ", ".join(self._pending), "".join(self._pending.values())
            self.source.add(f"{names}, = {self.source.packer(codes, 'unpack_from')}(data, at)")
            self.source.add(f"at += {struct.calcsize('>' + codes)}")
            self._pending = {}

    def _content(self, layout: Sized | Array, name: str, size: str) -> None:
        source = self.source
        # Each element takes at least one byte, so this also limits the length of an array.
        with source.block(f"if not 0 <= {size} <= end - at:"):
            source.add(f"raise Malformed(f'a length of {{{size}}} with {{end - at}} bytes left')")
        if isinstance(layout, Sized):
            forms = {"text": "str({}, 'utf-8')", "blob": "bytes({})", "parts": "[bytes({})]"}
            source.add(f"{name} = " + forms[layout.form].format(f"data[at : at + {size}]"))
            source.add(f"at += {size}")
            return
        source.add(f"elements += {size}")
        self._limit_elements()
        if layout.stays_encoded and _row_bytes(layout.element):
            self._rows(layout.element, name, size)
            return
        if layout.stays_encoded and _topic_row_bytes(layout.element):
            self._topics(layout.element, name, size)
            return
        source.add(f"{name} = []")
        with source.block(f"for _ in range({size}):"):
            element = self._value(layout.element, "element")
            self._unpack()
            source.add(f"{name}.append({element})")

    def _rows(self, element: Layout, name: str, size: str) -> None:
        assert isinstance(element, Message)
        source, row_bytes, title = self.source, _row_bytes(element), element.cls.__name__
        read = _row_reader(element).compiled(f"read {title} of {row_bytes} bytes")
        rows, read_row = source.constant("Rows", Rows), source.constant(f"read_{title}", read)
        if self._is_flexible:
            source.add(f"{name} = {rows}([], {read_row})")
            with source.block(f"for _ in range({size}):"):
                source.add(f"{name}.encoded.append(bytes(data[at : at + {row_bytes}]))")
                source.add(f"at += {row_bytes}")
                self._skip_tags()
            return
        source.add(f"begin, at = at, at + {size} * {row_bytes}")
        with source.block("if at > end:"):
            source.add(f"raise Malformed(f'{{{size}}} elements with {{end - begin}} bytes left')")
        source.add(f"{name} = {rows}.split(data[begin:at], {row_bytes}, {read_row})")

    def _topics(self, element: Layout, name: str, size: str) -> None:
        """Check topics, and keep them encoded. Only unusual ones must be decoded for that."""
        assert isinstance(element, Message)
        source, row_bytes, title = self.source, _topic_row_bytes(element), element.cls.__name__
        if self._is_flexible:
            read = _Reader(element, is_flexible=True).source
        else:
            read = _topic_reader(element)
        source.constant("read_topic", read.compiled(f"read {title} with rows of {row_bytes} bytes"))
        source.add(f"{name} = {source.constant('Rows', Rows)}([], read_topic)")
        with source.block(f"while {size}:"):
            if not self._is_flexible:
                split = source.constant("split_topics", UsualTopics(row_bytes).split)
                source.add(f"{name}.encoded += (usual := {split}(data, at, {size}))")
                source.add(f"{size} -= len(usual)")
                source.add("at += (taken := sum(map(len, usual)))")
                # This counts a few rows too many for long names, and needs no look at each topic.
                source.add(f"elements += taken // {row_bytes}")
                self._limit_elements()
                source.add(f"if not {size}: break")
            source.add(f"first, {size} = at, {size} - 1")
            self._message(element)
            self._unpack()
            source.add(f"{name}.encoded.append(bytes(data[first:at]))")

    def _limit_elements(self) -> None:
        with self.source.block(f"if elements > {ELEMENTS_MAX}:"):
            self.source.add(f"raise Malformed('arrays of more than {ELEMENTS_MAX} elements')")


def _row_reader(row: Message) -> _Source:
    """Generate ``read(data)`` for a message of numbers, whose size is known to be right."""
    source, names = _Source("data"), list(row.fields)
    codes = "".join(field.code for field in row.fields.values() if isinstance(field, Number))
    source.add(f"{', '.join(names)}, = {source.packer(codes, 'unpack')}(data)")
    values = ", ".join(f"{name}={name}" for name in names)
    source.add(f"return {source.constant(row.cls.__name__, row.cls)}({values})")
    return source


def _topic_reader(topic: Message) -> _Source:
    """Generate ``read(data)`` for a topic that has been checked, in a version that is not flexible."""
    source, ((name, _), (rows, array)) = _Source("data"), topic.fields.items()
    assert isinstance(array, Array) and isinstance(array.element, Message)
    row, row_bytes = array.element, _topic_row_bytes(topic)
    read = _row_reader(row).compiled(f"read {row.cls.__name__} of {row_bytes} bytes")
    split, read_row = source.constant("split", Rows.split), source.constant("read_row", read)
    source.add("end = 2 + int.from_bytes(data[:2])")
    values = (
        f"{name}=data[2:end].decode(), {rows}={split}(data[end + 4 :], {row_bytes}, {read_row})"
    )
    source.add(f"return {source.constant(topic.cls.__name__, topic.cls)}({values})")
    return source


class _Writer:
    """Generates ``write(out, value)``, which appends the parts of a message to the list ``out``."""

    def __init__(self, message: Message, *, is_flexible: bool) -> None:
        self.source = _Source("out, value")
        self._is_flexible = is_flexible
        # These numbers come next on the wire and are not packed yet, as (expression, code).
        self._pending: list[tuple[str, str]] = []
        self.source.add("add = out.append")
        self._message(message, "value")
        self._pack()

    def _value(self, layout: Layout, value: str) -> None:
        if isinstance(layout, Number):
            self._pending.append((value, layout.code))
        elif isinstance(layout, Message) and layout.is_nullable:
            self._pending.append((f"-1 if {value} is None else 1", "b"))
            self._pack()
            with self.source.block(f"if {value} is not None:"):
                self._message(layout, value)
                self._pack()
        elif isinstance(layout, Message):
            self._message(layout, value)
        else:
            self._sized(layout, value)

    def _message(self, message: Message, value: str) -> None:
        for name, layout in message.fields.items():
            self._value(layout, f"{value}.{name}")
        if self._is_flexible:
            self._pack()
            self.source.add(f"add({NO_TAGS!r})")

    def _sized(self, layout: Sized | Array, value: str) -> None:
        source, name = self.source, self.source.variable("content")
        form = layout.form if isinstance(layout, Sized) else "array"
        if form == "text":
            value = f"None if {value} is None else {value}.encode()"
        source.add(f"{name} = {value}")
        size = f"sum(map(len, {name}))" if form == "parts" else f"len({name})"
        self._write_length(layout, f"-1 if {name} is None else {size}")
        keyword = "if"
        if isinstance(layout, Array) and layout.stays_encoded:
            with source.block(f"if type({name}) is {source.constant('Encoded', Encoded)}:"):
                source.add(f"out += {name}.parts")
            keyword = "elif"
        with source.block(f"{keyword} {name}:"):
            if isinstance(layout, Sized):
                source.add(f"out += {name}" if form == "parts" else f"add({name})")
                return
            element = source.variable("element")
            with source.block(f"for {element} in {name}:"):
                self._value(layout.element, element)
                self._pack()

    def _write_length(self, layout: Sized | Array, size: str) -> None:
        if self._is_flexible:
            self._pack()
            self.source.add(f"add({self.source.constant('varint', varint)}(1 + ({size})))")
        else:
            self._pending.append((size, _length_code(layout)))
            self._pack()

    def _pack(self) -> None:
        if self._pending:
            values, codes = zip(*self._pending, strict=True)
            pack = self.source.packer("".join(codes), "pack")
            self.source.add(f"add({pack}({', '.join(values)}))")
            self._pending = []


def generate_reader(message: Message, version: int, *, is_flexible: bool) -> Any:  # noqa: ANN401  see ``tables.reader``
    """Return the function that reads this message."""
    source = _Reader(message, is_flexible=is_flexible).source
    return source.compiled(f"read {message.cls.__name__} v{version}")


def generate_writer(message: Message, version: int, *, is_flexible: bool) -> Any:  # noqa: ANN401  see ``tables.writer``
    """Return the function that writes this message."""
    source = _Writer(message, is_flexible=is_flexible).source
    return source.compiled(f"write {message.cls.__name__} v{version}")


def generate_packer(message: Message, version: int, names: Sequence[str], usual: object) -> Any:  # noqa: ANN401  see ``tables.packer``
    """Return the function that encodes the fixed part of a message in one step."""
    source, codes, values = _Source(", ".join(names)), "", []
    for name, layout in message.fields.items():
        value = getattr(usual, name)
        if isinstance(layout, Number):
            codes += layout.code
        else:
            assert isinstance(layout, Sized | Array) and not value, f"{name} has content"
            codes, value = codes + _length_code(layout), -1 if value is None else 0
        values.append(name if name in names else repr(value))
    source.add(f"return {source.packer(codes, 'pack')}({', '.join(values)})")
    return source.compiled(f"pack {message.cls.__name__} v{version}")
