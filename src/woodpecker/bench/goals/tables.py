"""Reading into Arrow, beside a hand-written loop, and its memory beside that for a tenth of the data."""

from woodpecker.bench.append import Say
from woodpecker.bench.goals.table import Found, Goal
from woodpecker.bench.pairs import Plan
from woodpecker.bench.peers.base import client_library
from woodpecker.bench.target import open_target

LOG = Goal("`to_arrow`, a log of 100-byte entries", 3.0)
JSON = Goal("`to_arrow`, JSON from Kafka batches", 1.0)
MESSY = Goal("`to_arrow`, CPU time of messy JSON", 3.0, "x")
MEGABYTES_PER_SECOND = 1000


async def measure(base: str, plan: Plan, say: Say) -> list[Found]:
    """Measure the rates and the peaks of memory."""
    client_library("pyarrow", "'woodpecker-wal[arrow]'")
    from woodpecker.bench import tables  # noqa: PLC0415  it imports pyarrow

    megabytes = plan.megabytes or plan.seconds * MEGABYTES_PER_SECOND
    async with open_target(base) as target:
        *rows, messy = await tables.run(target, plan.pairs, int(megabytes * 1e6), say)
    found = []
    for goal, speed, memory in zip((LOG, JSON), rows[::2], rows[1::2], strict=True):
        ours, limit = (f"{side['rows_s']:,.0f} rows/s" for side in (speed.figures, speed.limit))
        found.append(Found(goal=goal, value=speed.ratio or 0.0, ours=ours, limit=f"loop: {limit}"))
        ours, limit = (f"{side['peak_rss_mb']:,.0f} MB" for side in (memory.figures, memory.limit))
        flat = Goal(memory.name.replace("to_arrow", "`to_arrow`"), 1.1, "x")
        found.append(
            Found(goal=flat, value=memory.ratio or 0, ours=ours, limit=f"a tenth: {limit}")
        )
    slow, fast = messy.figures["rows_s"], messy.limit["rows_s"]
    ours, limit = f"{slow:,.0f} rows/s", f"clean JSON: {fast:,.0f} rows/s"
    return [*found, Found(goal=MESSY, value=fast / slow, ours=ours, limit=limit)]
