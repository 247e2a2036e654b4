"""Runs ``woodpecker`` and counts the bytecodes of its main thread, by task and function.

SIGUSR1 starts the count, and SIGUSR2 ends it. Each then writes the file that the first argument
names, so that the caller knows when the signal has taken effect.
"""

import asyncio
import json
import re
import runpy
import signal
import sys
from collections import Counter, defaultdict
from pathlib import Path


class Function:
    """Counts the bytecodes of one function."""

    def __init__(self, code):
        self.code, self.count = code, 0

    @property
    def name(self):
        return f"{self.code.co_filename.rpartition('/woodpecker/')[2]} {self.code.co_qualname}"

    def on_step(self, _frame, event, _):
        self.count += event == "opcode"
        return self.on_step


def main(report: Path, arguments: list[str]) -> None:
    counts = {}  # by the task's name and the id of the code, whose hash is slow

    def on_call(frame, *_):
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        task = asyncio.current_task()
        key = task.get_name() if task else "", id(frame.f_code)
        return (counts.get(key) or counts.setdefault(key, Function(frame.f_code))).on_step

    def write():
        by_task = defaultdict(Counter)
        for (task, _), one in counts.items():
            if one.code.co_filename != __file__:
                by_task[re.sub(r"\d+", "N", task)][one.name] += one.count
        draft = report.with_suffix(".new")
        draft.write_text(json.dumps(by_task))
        draft.rename(report)

    def start(*_):
        counts.clear()
        write()
        sys.settrace(on_call)

    def stop(*_):
        sys.settrace(None)
        write()

    signal.signal(signal.SIGUSR1, start)
    signal.signal(signal.SIGUSR2, stop)
    sys.argv = ["woodpecker", *arguments]
    runpy.run_module("woodpecker", run_name="__main__")


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
