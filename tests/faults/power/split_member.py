"""``woodpecker`` with one more first argument, the directory of the machine.

If the file ``step`` there names a step of a split, the power of all disks fails right after it.
"""

from __future__ import annotations

import asyncio
import sys
from functools import partial
from pathlib import Path

from tests.combinations.growth.steps import after_each_step
from tests.faults.power.disk import switch_off

from woodpecker.__main__ import main


async def cut_if_asked(directory, step):
    if (directory / "step").read_text() == step:
        for disk in directory.glob("disk-*"):
            switch_off(disk)
        await asyncio.Event().wait()


if __name__ == "__main__":
    with after_each_step(partial(cut_if_asked, Path(sys.argv.pop(1)))):
        main()
