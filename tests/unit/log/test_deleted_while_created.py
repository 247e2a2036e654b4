"""A log that is deleted while it is being created stays deleted [L50].

If it returned under the same id, garbage collection would take its data for that of the deleted one.
"""

import pytest
from tests.unit.log.background_kit import NAME, World, create, fill

from woodpecker.errors import NotFound, OutcomeUnknown
from woodpecker.log.continuation import create_continuation
from woodpecker.log.export.export import export_log
from woodpecker.log.export.import_file import import_log
from woodpecker.log.formats import keys
from woodpecker.log.handle import Log
from woodpecker.log.rules.commands import CreateLog
from woodpecker.log.rules.manifest import Options
from woodpecker.log.upkeep.deletion import delete_log, finish_deletions

COPY = "copy"


def interrupted(env, number, meanwhile, error=None):
    """Run ``meanwhile`` after that write of the copy's manifest, and then raise the error."""
    put, written = env.catalog.store.put, []

    async def interrupting(key, value, *, expect):
        version = await put(key, value, expect=expect)
        written.append(key)
        if key == keys.manifest(COPY) and written.count(key) == number:
            await meanwhile()
            if error:
                raise error("the reply was lost")
        return version

    env.catalog.store.put = interrupting
    return env


@pytest.fixture
async def world(tmp_path):
    world = World()
    await fill(log := await create(world.env()), 1)
    await export_log(world.env(), NAME, log.log_id, tmp_path / "export")
    return world


def deleting(world):
    return lambda: delete_log(world.env(), COPY, force=True)


async def test_a_split_does_not_revive_its_child(world):
    env = interrupted(world.env(), 1, deleting(world), OutcomeUnknown)
    with pytest.raises(NotFound, match="deleted while"):
        await create_continuation(env, COPY, await env.catalog.read(NAME), 4)
    assert await env.catalog.names() == [NAME]


@pytest.mark.parametrize(("number", "error"), [(1, None), (1, OutcomeUnknown), (2, OutcomeUnknown)])
async def test_an_import_fails_and_can_be_repeated(world, tmp_path, number, error):
    env = interrupted(world.env(), number, deleting(world), error)
    with pytest.raises(NotFound, match="deleted while"):
        await import_log(env, COPY, tmp_path / "export")
    assert await env.catalog.names() == [NAME]
    await import_log(env, COPY, tmp_path / "export")
    await finish_deletions(env, COPY)
    assert (await (await copy_in(world)).verify()).next_seq == 4


async def test_a_creation_does_not_revive_its_log_after_a_later_one_was_deleted(world):
    def creation(digit):
        return CreateLog(name=COPY, log_id=digit * 32, now_ms=0, options=Options(), attributes={})

    async def delete_twice():
        await deleting(world)()
        await world.env().catalog.change(COPY, creation("2"))
        await deleting(world)()

    env = interrupted(world.env(), 1, delete_twice, OutcomeUnknown)
    with pytest.raises(NotFound, match="deleted while"):
        await env.catalog.change(COPY, creation("1"))
    assert await env.catalog.names() == [NAME]


async def copy_in(world):
    env = world.env()
    return Log(env, COPY, (await env.catalog.read(COPY)).log_id)


def appending(world):
    async def append():
        async with await (await copy_in(world)).open_writer() as writer:
            assert await writer.append(b"acknowledged") == 4

    return append


async def test_an_import_recognizes_its_log_after_a_lost_reply(world, tmp_path):
    env = interrupted(world.env(), 2, appending(world), OutcomeUnknown)
    await import_log(env, COPY, tmp_path / "export")
    assert (await (await copy_in(world)).verify()).next_seq == 5


async def test_an_import_that_fails_at_its_end_leaves_a_log_that_is_in_use(world, tmp_path):
    env = interrupted(world.env(), 2, appending(world), TimeoutError)
    with pytest.raises(TimeoutError):
        await import_log(env, COPY, tmp_path / "export")
    assert (await (await copy_in(world)).verify()).next_seq == 5
