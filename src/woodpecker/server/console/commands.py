"""Runs ``woodpecker`` commands for the console, in a child process on the same store.

Every change that the console makes with ``--console write`` is such a command. A request without
``confirm`` changes nothing, and returns the command and a preview of its effect.
"""

import asyncio
import os
import shlex
import sys
from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.errors import Conflict, InvalidRequest, Unavailable
from woodpecker.server.console.answers import Change
from woodpecker.server.console.backend import READ_ONLY, Backend, View
from woodpecker.server.console.login import VISITOR
from woodpecker.streaming.core.access.permissions import Action

LIMIT_S = 25.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Ran:
    """The result of a command."""

    code: int
    out: bytes
    said: str  # on its standard error


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """A command, and the permission that a visitor needs for it.

    Attributes:
        name, topic, owner: what the permission is about, as for ``Authenticator.check``.
        confirm: what the request must repeat from the preview.
        needs_yes: whether the command asks at a terminal. A copied command still does.
    """

    words: Sequence[str]
    action: Action
    name: str
    confirm: str
    topic: str = ""
    owner: str = ""
    needs_yes: bool = False

    def preview(self, backend: Backend, effect: str, *, is_harmless: bool = False) -> Change:
        """Return the command with its effect, also to a visitor who cannot run it here."""
        why_not = backend.reception.why_not(self.action, self.name, self.topic, self.owner)
        why_not = why_not or ("" if backend.view.may_change else READ_ONLY)
        return Change(
            command=shlex.join(["woodpecker", *self.words]),
            effect=effect,
            confirm=self.confirm,
            may_change=not why_not,
            why_not=why_not,
            asks_for="" if is_harmless else self.name,
            is_done=False,
        )

    async def apply(self, backend: Backend, confirm: str) -> Change:
        """Run the command. Raises: AccessDenied, Conflict, InvalidRequest, Unavailable."""
        # The command runs with the cluster's secret, so this is the only check of the visitor.
        backend.reception.check(self.action, self.name, VISITOR.get(), self.topic, self.owner)
        if not backend.view.may_change:
            raise Conflict(READ_ONLY)
        if confirm != self.confirm:
            raise InvalidRequest(
                f"nothing was changed, because {self.name!r} is not what the preview showed, or "
                "confirm is not the preview's: preview the change again"
            )
        ran = await run(backend.view, [*self.words, "--yes"] if self.needs_yes else self.words)
        if ran.code:
            raise Conflict(
                ran.said.removeprefix("woodpecker: ") or f"the command exited with code {ran.code}"
            )
        return Change(
            command=shlex.join(["woodpecker", *self.words]),
            effect=ran.out.decode(errors="replace").strip(),
            confirm=self.confirm,
            may_change=True,
            is_done=True,
        )


def operands(*words: str, options: Sequence[str] = ()) -> list[str]:
    """Return a command's last words so that none, such as ``-5m``, is taken for an option."""
    if any(word.startswith("-") for word in words):
        return [*options, "--", *words]
    return [*words, *options]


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
