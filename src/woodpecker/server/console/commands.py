"""Runs ``woodpecker`` commands for the console, in a child process on the same store."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Unavailable
from woodpecker.server.console.backend import View

LIMIT_S = 25.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Ran:
    """The result of a command."""

    code: int
    out: bytes
    said: str  # on its standard error


async def run(view: View, words: Sequence[str]) -> Ran:
    """Run a command and wait for it. Raises: Unavailable: it took too long and was killed."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "woodpecker", *words,
        env={**os.environ, **_environ_of(view)}, stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE,
    )  # fmt: skip
    try:
        async with asyncio.timeout(LIMIT_S):
            out, said = await process.communicate()
    except TimeoutError:
        text = f"`woodpecker {words[0]}` did not finish within {LIMIT_S:.0f} s: run it in a shell"
        raise Unavailable(text) from None
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    return Ran(code=process.returncode or 0, out=out, said=said.decode(errors="replace").strip())


def _environ_of(view: View) -> dict[str, str]:
    """URLs may hold keys, and every user of the machine can read a process's arguments."""
    access = view.access
    # An empty value cancels an inherited variable, which may have been set for another store.
    variables = {f"WOODPECKER_{name.upper()}": url or "" for name, url in view.locations.items()}
    files = {"SECRET_FILE": access.secret_file, "TLS_CA": access.tls_ca}
    files |= {"TLS_CERT": access.tls_cert, "TLS_KEY": access.tls_key}
    return variables | {
        f"WOODPECKER_{name}": str(path) for name, path in files.items() if path is not None
    }
