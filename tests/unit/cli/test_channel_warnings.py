"""``produce`` and ``consume`` explain results that the user may not expect."""

import io

import pytest
from tests.unit.kafka.service_kit import a_service

from woodpecker.cli.channel import message_output, sender
from woodpecker.cli.common.formats import MessageFormat, Shape
from woodpecker.testing.virtual import on_virtual_time


async def produce(client, lines, key=None, type=None):
    request = sender.ProduceOptions(
        name="c", source=lines, form=MessageFormat.JSONL, key_from=None, key=key, type=type,
        transaction=False, producer=None,
    )  # fmt: skip
    await sender.send_input(client, request)


async def consume(client, start="earliest", end="tail"):
    request = message_output.ConsumeOptions(
        name="c", start=start, end=end, follow=False, type=None, key=None, properties=[],
        shape=Shape.LINES, limit=None, template="%k%y",
    )  # fmt: skip
    out = io.BytesIO()
    await message_output.copy_out(client, request, out)
    return out.getvalue().split()


@on_virtual_time
async def test_a_key_or_type_that_replaces_that_of_a_line_is_named_once(capsys):
    same = [b'{"payload": "p"}', b'{"payload": "p", "key": "z", "type": "t"}']
    other = [b'{"payload": "p", "key": "a"}', b'{"payload": "p", "key": "b", "type": "u"}']
    async with a_service() as service:
        await service.native.create_channel("c")
        await produce(service.native, same, b"z", "t")
        await produce(service.native, other)
        assert capsys.readouterr().err == ""

        await produce(service.native, same + other, b"z", "t")
        key, type_ = capsys.readouterr().err.splitlines()
        assert "--key replaces the key that line 3 has" in key
        assert "--type replaces the type that line 4 has" in type_
        assert await consume(service.native) == [b"zt", b"zt", b"a", b"bu", *[b"zt"] * 4]


@pytest.mark.parametrize(
    ("later", "earlier"),
    [("2", "1"), ("1.1", "1"), ("tick:9", "tick:8"), ("2001-01-01T00:00Z", "tick:8")],
)
@on_virtual_time
async def test_a_reversed_range_is_explained(capsys, later, earlier):
    async with a_service() as service:
        await service.native.create_channel("c")
        await produce(service.native, [b'{"payload": "p"}'] * 3, b"k")
        await consume(service.native, earlier, later)
        await consume(service.native, earlier, earlier)
        assert capsys.readouterr().err == ""

        assert await consume(service.native, later, earlier) == []
        assert f"--from {later} is later than --to {earlier}" in capsys.readouterr().err
