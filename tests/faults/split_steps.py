"""The steps of a split after which a fault strikes.

Run as a program, this is ``woodpecker`` with one more first argument, the run's directory. If that
has a file with the name of a step, the process removes it after the step. It then cuts the power of
the run's disks, or kills itself if there are none.
"""

import asyncio
import os
import signal
import sys
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

from woodpecker.__main__ import main
from woodpecker.streaming.codec.records import LAYOUT, PCHANNELS
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.streaming.node import splitting
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.upkeep import sharing


def _always(*_):
    return True


def _is_decision(stored, _records, key, *_):
    return key == LAYOUT and stored.record.splits


def _is_record_of_child(_stored, _records, key, *_):
    return key.path.startswith(f"{PCHANNELS.prefix}p50")


# Each step ends when a function returns, and a condition holds for its result and its arguments.
STEPS = {
    "attempt": (splitting.Splitting, "_store_attempt", _always),
    "close": (splitting.Splitting, "_pause", _always),
    "child_log": (splitting, "create_continuation", _always),
    "child_checkpoint": (splitting, "put_first_checkpoint", _always),
    "seal": (splitting.Splitting, "_close_log", _always),
    "decision": (StreamRecords, "change", _is_decision),
    "child_record": (StreamRecords, "change", _is_record_of_child),
    "cede": (PchannelLeader, "record_term", lambda _, leader, *__: leader.sequencer.fold.ceded),
    "child_term": (PchannelLeader, "record_term", lambda _, leader, *__: leader.lineage.ancestors),
    "report": (sharing, "save_report", _always),
}


@contextmanager
def after_each_step(callback):
    """Have the task that has finished a step await ``callback(name)``."""

    def watched(name, function, condition):
        async def call(*args, **options):
            result = await function(*args, **options)
            if condition(result, *args):
                await callback(name)
            return result

        return call

    with ExitStack() as stack:
        for name, (owner, attribute, condition) in STEPS.items():
            function = watched(name, getattr(owner, attribute), condition)
            stack.enter_context(patch.object(owner, attribute, function))
        yield


async def _die_if_asked(directory, step):
    try:
        (directory / step).unlink()
    except FileNotFoundError:
        return
    if switches := list(directory.glob("disk-*/switch")):
        for switch in switches:
            switch.write_text("0\n")
        await asyncio.Event().wait()
    kill_this_member()


def kill_this_member():
    own = os.getpid()
    # The member's journal is a child process.
    for pid in (*Path(f"/proc/{own}/task/{own}/children").read_text().split(), own):
        os.kill(int(pid), signal.SIGKILL)


if __name__ == "__main__":
    with after_each_step(partial(_die_if_asked, Path(sys.argv.pop(1)))):
        main()
