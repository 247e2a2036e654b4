"""Ties a child process, and the programs that it starts, to the life of this process.

Neither side has to run Python code for that, so it also works after ``kill -9`` of this process,
and while the child holds the interpreter's lock.
"""

import ctypes
import os
import signal
import subprocess
import sys
from contextlib import suppress

if sys.platform == "win32":
    _KILL_ON_JOB_CLOSE = 0x2000
    _EXTENDED_LIMIT_INFORMATION = 9
    _SET_QUOTA_AND_TERMINATE = 0x0100 | 0x0001

    class _Limits(ctypes.Structure):
        """JOBOBJECT_EXTENDED_LIMIT_INFORMATION of winnt.h."""

        _fields_ = (
            ("times", ctypes.c_int64 * 2),
            ("flags", ctypes.c_uint32),
            ("working_set", ctypes.c_size_t * 2),
            ("processes", ctypes.c_uint32),
            ("affinity", ctypes.c_size_t),
            ("priorities", ctypes.c_uint32 * 2),
            ("counters", ctypes.c_uint64 * 6),
            ("memory", ctypes.c_size_t * 4),
        )

    class ProcessTree:
        """Puts a child into a job object, whose processes Windows kills when its handle closes."""

        def __init__(self, pid: int) -> None:
            kernel = self._kernel = ctypes.WinDLL("kernel32", use_last_error=True)
            kernel.CreateJobObjectW.restype = kernel.OpenProcess.restype = ctypes.c_void_p
            self._job = ctypes.c_void_p(kernel.CreateJobObjectW(None, None))
            child = ctypes.c_void_p(kernel.OpenProcess(_SET_QUOTA_AND_TERMINATE, 0, pid))
            limits = _Limits(flags=_KILL_ON_JOB_CLOSE)
            is_tied = kernel.SetInformationJobObject(
                self._job, _EXTENDED_LIMIT_INFORMATION, ctypes.byref(limits), ctypes.sizeof(limits)
            ) and kernel.AssignProcessToJobObject(self._job, child)
            code = ctypes.get_last_error()
            kernel.CloseHandle(child)
            if not is_tied:
                self.kill()
                raise ctypes.WinError(code)

        def kill(self) -> None:
            """Kill the child and its descendants. Call it once."""
            self._kernel.CloseHandle(self._job)

    def become_root() -> None:
        """Do nothing, because the descendants of a process inherit its job object."""

else:
    # The read ends when this process does. The child has no group until it calls ``become_root``.
    _GUARD = 'trap "" HUP INT TERM; read line; kill -9 "$0" "-$0"'

    class ProcessTree:
        """Starts a shell that kills a child's process group when this process ends.

        Raises: OSError.
        """

        def __init__(self, pid: int) -> None:
            self._pid = pid
            self._guard = subprocess.Popen(  # noqa: S603  a fixed script
                ["/bin/sh", "-c", _GUARD, str(pid)],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )

        def kill(self) -> None:
            """Kill the child's process group. Call it once."""
            # macOS reports a lack of permission for a group of zombies.
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._pid, signal.SIGKILL)
            with self._guard:
                self._guard.kill()

    def become_root() -> None:
        """Start the group that a ``ProcessTree`` kills. The child calls this first."""
        os.setsid()
