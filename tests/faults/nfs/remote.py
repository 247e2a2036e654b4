"""Calls functions in a forked process. Results that are not plain data stay there, behind a proxy."""

import multiprocessing
import operator
import os
import traceback
from dataclasses import dataclass

PLAIN = (type(None), int, float, str, bytes, tuple, list, set, dict)


@dataclass(frozen=True)
class _Handle:
    index: int


class Proxy:
    def __init__(self, process, handle):
        self._process, self._handle = process, handle

    def __getattr__(self, name):
        if name.startswith("_"):
            raise AttributeError(name)
        return self._process.call(getattr, self, name)

    def __call__(self, *arguments, **options):
        return self._process.call(operator.call, self, *arguments, **options)


class RemoteProcess:
    def __init__(self):
        self._pipe, theirs = multiprocessing.Pipe()
        self.pid = os.fork()
        if not self.pid:
            try:
                _serve(theirs)
            except Exception:  # noqa: BLE001 - the parent sees only that the pipe has closed
                traceback.print_exc()
            finally:
                os._exit(1)
        theirs.close()

    def call(self, function, *arguments, **options):
        """Calls a module's function there. A proxy among the arguments becomes its object."""
        arguments = [one._handle if isinstance(one, Proxy) else one for one in arguments]
        self._pipe.send((function, arguments, options))
        result, trace = self._pipe.recv()
        if trace:
            result.add_note(trace)
            raise result
        return Proxy(self, result) if isinstance(result, _Handle) else result


def _serve(pipe):
    kept = []
    while True:
        function, arguments, options = pipe.recv()
        arguments = [kept[one.index] if isinstance(one, _Handle) else one for one in arguments]
        try:
            result = function(*arguments, **options)
        except Exception as error:  # noqa: BLE001 - the caller raises it
            pipe.send((error, traceback.format_exc(limit=-6)))
            continue
        if not isinstance(result, PLAIN):
            kept.append(result)
            result = _Handle(len(kept) - 1)
        pipe.send((result, None))
