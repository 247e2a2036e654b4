"""Runs a program with a replica, and kills it in the middle of the work that a trap names.

    python milvus_traps.py TRAPS PROGRAM ARGUMENT...

A trap is a file in the folder TRAPS. The first process that reaches its phase removes it.
"""

import os
import runpy
import signal
import sys
import traceback
from collections import Counter
from pathlib import Path

from woodpecker.log.replicas.uploading import Upload
from woodpecker.streaming import ChannelReplica

WRITING, SAVING, UPLOADING, LOADING = "writing", "saving", "uploading", "loading"
PHASES = {"checkpoint": SAVING, "restore": LOADING}  # by the function that copies files


def last_words(phase):
    return f"killed while {phase}\n"


def set_traps(traps):
    files = Counter()

    def spring(phase):
        try:
            (traps / phase).unlink()
        except FileNotFoundError:
            return
        os.write(1, last_words(phase).encode())
        os.kill(os.getpid(), signal.SIGKILL)

    def before_a_file(event, _):
        if event in ("os.link", "shutil.copyfile"):
            names = {frame.f_code.co_name for frame, _ in traceback.walk_stack(None)}
            for phase in (PHASES[name] for name in names & PHASES.keys()):
                # Some files are then in place, and the others are not.
                files[phase] += (traps / phase).exists()
                if files[phase] > 2:
                    spring(phase)

    def after(owner, name, phase):
        async def trapped(*args, **options):
            result = await method(*args, **options)
            spring(phase)
            return result

        method = getattr(owner, name)
        setattr(owner, name, trapped)

    sys.addaudithook(before_a_file)
    after(ChannelReplica, "execute", WRITING)  # the change is durable, but its client has no answer
    after(Upload, "store_parts", UPLOADING)  # the data is stored, but no snapshot lists it


if __name__ == "__main__":
    set_traps(Path(sys.argv[1]))
    sys.argv = sys.argv[2:]
    runpy.run_path(sys.argv[0], run_name="__main__")
