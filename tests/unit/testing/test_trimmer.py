"""The process that trims beside the fault runs."""

from tests.kit.faults.job import Job
from tests.kit.faults.readers import TrimmerRole
from tests.kit.history.check_handles import check_handles
from tests.kit.history.events import collect
from tests.kit.history.recorder import Recorder
from tests.unit.log.background_kit import World, create, fill

from woodpecker.log.read import reader_walk


async def test_a_read_that_another_trimmer_overtakes_is_left_to_the_checker(monkeypatch):
    log = await create(World().env())
    end = await fill(log, 2)
    resolve_range = reader_walk.resolve_range

    async def resolve_and_trim(*arguments, **options):
        found = await resolve_range(*arguments, **options)
        await log.trim(end)
        return found

    monkeypatch.setattr(reader_walk, "resolve_range", resolve_and_trim)
    events = []
    job = Job(role="trimmer", name="t", log=log.name, url="memory://", directory=".", seed=0)
    await TrimmerRole(job, Recorder("t", lambda: 0, events.append))._look(log)

    history = collect(events)
    assert not list(check_handles(history, end, end, is_complete=False))
    # The same refusal is a fault in a log that has kept those entries.
    assert list(check_handles(history, 0, end, is_complete=False))
