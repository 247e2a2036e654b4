"""JSON input as people save it: every form in every encoding gives the same entries."""

import json
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.unit.base.test_text import ENCODINGS, ENDS
from tests.unit.cli.kit import Cli

from woodpecker.cli.channel.records import key_in, message_from_json
from woodpecker.cli.common.cutting import JsonLines
from woodpecker.cli.common.documents import DEEPEST, Documents, decode
from woodpecker.cli.common.entry_records import entry_from_json
from woodpecker.errors import InvalidRequest

WANTED = [{"payload": "a\n[{", "headers": {"id": "7"}}, {"payload": "grün"}, {"payload": ""}]
FORMS = {
    "lines": "\n".join(json.dumps(each) for each in WANTED),
    "lines, not escaped": "\n".join(json.dumps(each, ensure_ascii=False) for each in WANTED),
    "empty lines": "\n\n".join(json.dumps(each) for each in WANTED) + "\n \n",
    "array": json.dumps(WANTED),
    "array over lines": json.dumps(WANTED, indent=2, ensure_ascii=False),
    "objects over lines": "\n".join(json.dumps(each, indent=4) for each in WANTED) + "\n",
    "array, a line each": "[\n" + ",\n".join(json.dumps(each) for each in WANTED) + "\n]\n",
}


def _cut(data: bytes, size: int) -> list[bytes]:
    documents = Documents()
    found = []
    for at in range(0, len(data), size):
        found += documents.cut(data[at : at + size])
    return [each.data for each in [*found, *documents.rest()]]


@pytest.mark.deep
@pytest.mark.parametrize("size", [1, 7, 1 << 20])
@pytest.mark.parametrize("end", ENDS.values(), ids=ENDS)
@pytest.mark.parametrize("encode", ENCODINGS.values(), ids=ENCODINGS)
@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
def test_every_form_gives_the_same_documents(form: str, encode, end: str, size: int) -> None:
    data = encode(form.replace("\n", end))
    assert [json.loads(each) for each in _cut(data, size)] == WANTED


@pytest.mark.deep
@settings(max_examples=60)
@given(
    st.lists(
        st.dictionaries(st.text(max_size=4), st.text(max_size=6) | st.lists(st.text(max_size=3))),
        min_size=1, max_size=4,
    ),
    st.sampled_from([None, 1, 3]),
    st.integers(1, 30),
)  # fmt: skip
def test_arrays_of_any_objects(values: list[object], indent: int | None, size: int) -> None:
    data = json.dumps(values, indent=indent, ensure_ascii=False).encode(errors="surrogatepass")
    assert [json.loads(each) for each in _cut(data, size)] == values


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ('[{"payload": "a"},\n{"payload"', "begins on line 2 has no end"),
        ('[{"payload": "a"}', "has no end"),
        ('[\n{"payload": "a"}\nnonsense\n{"payload": "b"}]', "line 3: 'nonsense' is between"),
        ("[1, 2]", "is between"),
    ],
)
def test_what_is_wrong_with_an_array_is_told_with_its_line(text: str, said: str) -> None:
    with pytest.raises(InvalidRequest, match=said):
        _cut(text.encode(), 5)


@pytest.mark.parametrize("member", ["headers", "properties"])
@pytest.mark.parametrize(
    "wrong", ['["id"]', '{"id": 7}', '"id"', '[["id"]]', '[["id", null]]', '[["a", "b", "c"]]', "7"]
)
def test_pairs_that_are_none_are_refused(member: str, wrong: str) -> None:
    line = f'{{"payload": "a", "{member}": {wrong}}}'.encode()
    read = entry_from_json if member == "headers" else message_from_json
    with pytest.raises(InvalidRequest, match="line 3"):
        read(line, 3)


def test_an_object_is_as_good_as_a_list_of_pairs() -> None:
    assert entry_from_json(b'{"payload":"a","headers":{"id":"7"}}', 1).headers == ((b"id", b"7"),)
    message = message_from_json(b'{"payload":"a","properties":{"id":"7","zone":"eu"}}', 1)
    assert message.pairs == ((b"id", b"7"), (b"zone", b"eu"))


@pytest.mark.deep
@pytest.mark.parametrize("line", [b"[" * 100_000, b'{"a":' * 100_000, b"9" * 5_000])
def test_hostile_json_is_one_clear_line(line: bytes) -> None:
    for read in (entry_from_json, message_from_json, lambda data, at: key_in(data, "k", at)):
        with pytest.raises(InvalidRequest, match="line 1 "):
            read(line, 1)


def test_how_deep_documents_may_be() -> None:
    def nested(levels: int) -> bytes:
        return b'{"k": "a", "x": ' + b"[" * (levels - 1) + b"]" * (levels - 1) + b"}"

    assert key_in(nested(DEEPEST), "k", 1) == b"a"
    wide = b'{"k": "a", "x": [' + b"[]," * 10 * DEEPEST + b"[]]}"
    assert key_in(wide, "k", 1) == b"a"
    for levels in (DEEPEST + 1, 10 * DEEPEST):
        with pytest.raises(ValueError, match="more than 500 levels deep"):
            decode(nested(levels))


def test_a_key_of_null_is_none() -> None:
    lines = [b'{"k": null}', b'{"k": "null"}', b'{"k": 7}', b'{"k": {"a": 1}}']
    assert [key_in(line, "k", 1) for line in lines] == [None, b"null", b"7", b'{"a":1}']


def test_one_number_is_one_key() -> None:
    numbers = [b"1041", b"1041.0", b"1.041e3", b"9007199254740993.0", b"1.50", b"-0.0"]
    keys = [key_in(b'{"id": %s}' % number, "id", 1) for number in numbers]
    assert keys == [b"1041", b"1041", b"1041", b"9007199254740993", b"1.5", b"0"]


@pytest.mark.parametrize(
    ("line", "said"),
    [
        (b'{"id":"a","value":NaN}', "JSON has no NaN"),
        (b'{"id":"a","value":-Infinity}', "not JSON"),
        (b'{"id":"gr\xfcn"}', "0xfc is not UTF-8"),
        (b'{"id":"a",}', "trailing comma"),
        ('{"id":\u00a0"a"}'.encode(), "no-break space"),
        (b"# an export", "'#'"),
        (b'{"id":"a"}\r{"id":"b"}', "with a line feed"),
        (b'{"ID":"a"}', "with the field 'id'"),
    ],
)
def test_why_a_line_has_no_key_is_said(line: bytes, said: str) -> None:
    with pytest.raises(InvalidRequest, match=f"line 4 .*{said}"):
        key_in(line, "id", 4)


@pytest.mark.parametrize("size", [1, 1 << 20])
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
def test_joined_files_have_a_mark_each(form: str, encoding: str, size: int) -> None:
    data = f"{form}\n".encode(encoding) * 2
    assert [json.loads(each) for each in _cut(data, size)] == WANTED * 2


@pytest.mark.deep
@pytest.mark.parametrize("form", ["{0}", "{0}\n{0}\n", "[{0}]", "[\n{0}\n]"])
def test_a_document_in_very_many_chunks_is_read_once(form: str) -> None:
    """If each chunk made the splitter start over, it would examine a terabyte and never finish."""
    document = json.dumps({"payload": ("x" * 998 + '"') * 16_000})
    assert set(_cut(form.format(document).encode(), 128)) == {document.encode()}


def test_an_array_on_one_line_may_be_longer_than_a_document(monkeypatch) -> None:
    monkeypatch.setattr("woodpecker.cli.common.documents.LONGEST_BYTES", 100)
    assert len(_cut(json.dumps(WANTED * 10).encode(), 7)) == 30
    with pytest.raises(InvalidRequest, match="line 2 is longer"):
        _cut(b'{}\n{"payload": "' + bytes(200), 7)


def test_times_in_nanoseconds_are_refused(cli: Cli, tmp_path: Path) -> None:
    cli.ok("log", "create", "x")
    file = tmp_path / "f"
    file.write_text('{"payload": "a", "timestamp_us": 1797641819018000000}')
    assert "in nanoseconds" in cli.fails(3, "append", "x", str(file), "--format", "jsonl")


@pytest.mark.parametrize(
    ("time", "unit"),
    [
        ("1797641819", "seconds"),
        ("1797641819018", "milliseconds"),
        ("1797641819018000", None),
        ("7", None),
    ],
)
def test_times_in_larger_units_are_told_once(
    capsys: pytest.CaptureFixture[str], time: str, unit: str | None
) -> None:
    cutter = JsonLines()
    found = cutter.cut(f'{{"payload": "a", "timestamp_us": {time}}}\n'.encode() * 3)
    assert [entry.timestamp_us for entry in found] == [int(time)] * 3
    said = capsys.readouterr().err
    assert said.count("\n") == (unit is not None)
    assert (
        unit is None
        or f"line 1: timestamp_us counts microseconds, and {time} looks like {unit}" in said
    )


@pytest.mark.deep
def test_more_lines_than_a_batch_holds(cli: Cli, tmp_path: Path) -> None:
    cli.ok("log", "create", "x")
    assert cli.append("x", b"\n" * 1_500_000, tmp_path)["count"] == 1_500_000
