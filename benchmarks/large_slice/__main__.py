"""Shows what large slices and large logs cost their readers and backups.

The member and each command have a cgroup of their own, which needs root. Without one, the member is
told its memory, and only the peaks are judged.
"""

import asyncio
import sys

from benchmarks.large_slice import many_objects
from benchmarks.large_slice.life import Life
from tests.kit.rig.command import flag, main, scenario


@scenario(
    flag("--mb", 1000, "the size of the slice"),
    flag("--mib", 512, "the limit on memory"),
    has_cluster=False,
)
async def life(run, mb, mib):
    """A slice on MinIO is joined, read, backed up, trimmed and restored with little memory."""
    await Life(run, mb * 10**6, mib << 20).play()


@scenario(flag("--objects", 240_000, "100 TB have at most about 240,000"), has_cluster=False)
async def recipe(run, objects):
    """A log with as many objects as 100 TB have is backed up twice."""
    found = await asyncio.to_thread(many_objects.measure, run.directory, objects)
    run.struck("backups")
    run.report.details |= found
    run.check(not found["second"]["data_chunks"], "the second backup copies no data")
    run.check(found["second"]["sent_mb"] < 1 + 400e-6 * objects, "an object takes 400 bytes there")
    for name, one in found.items():
        run.check(one["memory_mb"] < 50 + 5e-3 * objects, f"the {name} needs 5 kB for an object")


if __name__ == "__main__":
    sys.exit(main("benchmarks.large_slice"))
