"""The settings, client and event loop of one invocation of the command line."""

import asyncio
import os
import signal
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.cli.common.exits import Terminated
from woodpecker.cli.common.output import print_json
from woodpecker.config import Config, Value, load
from woodpecker.errors import InvalidRequest, NotFound

if TYPE_CHECKING:
    from woodpecker.base.security.credentials import Access
    from woodpecker.log.client import Client
    from woodpecker.log.handle import Log


NO_STORE = "there is no Woodpecker store"
_SELECT = "select it with --store or WOODPECKER_STORE"
NOT_SELECTED = (
    "this command needs the store even though WOODPECKER_STREAMING_ADDRESS (streaming.address) "
    f"is set, and does not assume the default one: {_SELECT}"
)


@dataclass(slots=True)
class Session:
    """Holds the global flags, and resolves the settings when a command first needs them."""

    flags: dict[str, Value]
    _config: Config | None = None

    @property
    def config(self) -> Config:
        """The settings. Raises: InvalidRequest."""
        if self._config is None:
            self._config = load(self.flags)
        return self._config

    @property
    def is_json(self) -> bool:
        """Whether results are printed as JSON."""
        return self.config["output"] == "json"

    @property
    def has_store(self) -> bool:
        """Whether a store is selected. The default store may belong to another service than the address."""
        is_default = self.config.source("store") == "default"
        return not is_default or self.config["streaming.address"] is None

    @property
    def store(self) -> str:
        """URL or directory of the store. Raises: NotFound: only a service's address is given."""
        if not self.has_store:
            raise NotFound(NOT_SELECTED)
        return str(self.config["store"])

    @property
    def access(self) -> Access:
        """How LogStore nodes are reached. Raises: InvalidRequest."""
        from woodpecker.base.security.credentials import make_access

        text = self.config.text
        return make_access(
            os.environ,
            secret_file=text("secret_file"),
            key_file=text("key_file"),
            token_file=text("oauth_token_file"),
            tls_ca=text("tls_ca"),
            tls_cert=text("tls_cert"),
            tls_key=text("tls_key"),
            zone=text("zone"),
        )

    def report(self, value: object, text: str) -> None:
        """Print a command's result: ``value`` if the output is JSON, and otherwise ``text``."""
        if self.is_json:
            print_json(value)
        else:
            print(text)

    def with_flags(self, flags: Mapping[str, Value]) -> Session:
        """The same with flags of one command; they win over the global ones."""
        given = {name: value for name, value in flags.items() if value is not None}
        return Session({**self.flags, **given})

    def connect(
        self, *, reads: bool = False, creates: bool = False, background: bool = False
    ) -> Client:
        """A client by the settings, not open yet.

        Args:
            reads: the command only reads.
            creates: a store that is not there is made; else a mistyped name is an error.
            background: seal and collect while it runs.
        """
        from woodpecker.app.client import connect

        return connect(
            self.store,
            metadata=self.config.text("metadata"),
            buffer=self.config.text("buffer"),
            read_only=reads or bool(self.config["read_only"]),
            create=creates,
            background=background,
            secret_file=self.config.text("secret_file"),
            tls_ca=self.config.text("tls_ca"),
            tls_cert=self.config.text("tls_cert"),
            tls_key=self.config.text("tls_key"),
            zone=self.config.text("zone"),
        )

    def writable(self) -> None:
        """Raises: InvalidRequest: the settings say ``read_only``."""
        if self.config["read_only"]:
            raise InvalidRequest("read_only is set: this command would write")

    def with_client[T](
        self,
        work: Callable[[Client], Awaitable[T]],
        *,
        reads: bool = False,
        creates: bool = False,
        background: bool = False,
    ) -> T:
        """Run ``work`` with an open client. Arguments: ``connect``."""

        async def main() -> T:
            if not reads:
                self.writable()
            async with self.connect(reads=reads, creates=creates, background=background) as client:
                return await work(client)

        return run(main())

    def with_log[T](
        self,
        name: str,
        work: Callable[[Log], Awaitable[T]],
        *,
        reads: bool = False,
    ) -> T:
        """Run ``work`` with an existing log."""
        from woodpecker.cli.common.opening import open_log

        async def main(client: Client) -> T:
            return await work(await open_log(client, name))

        return self.with_client(main, reads=reads)


def run[T](work: Awaitable[T]) -> T:
    """Run to the end. Ctrl-C and SIGTERM cancel ``work``, which closes what it has open."""

    async def main() -> T:
        loop = asyncio.get_running_loop()
        task = asyncio.current_task()
        assert task is not None
        is_terminated = False

        def terminate() -> None:
            nonlocal is_terminated
            is_terminated = True
            task.cancel()

        with suppress(NotImplementedError, ValueError, RuntimeError):  # not in the main thread
            loop.add_signal_handler(signal.SIGTERM, terminate)
        try:
            return await work
        except asyncio.CancelledError:
            if is_terminated:
                raise Terminated from None
            raise

    return asyncio.run(main())


@contextmanager
def needing_the_store(reason: str) -> Iterator[None]:
    """Put ``reason`` before the error for a missing store, where other commands need none."""
    try:
        yield
    except NotFound as error:
        if str(error) == NOT_SELECTED:
            raise NotFound(f"{reason}; the service's store is not known, so {_SELECT}") from error
        if str(error).startswith(NO_STORE):
            # The advice to create a store would mislead, because the service has one.
            missing = str(error).rpartition(": ")[0]
            raise NotFound(f"{reason}; {missing}") from error
        raise
    except InvalidRequest as error:
        if str(error).startswith("a store in a directory is not supported"):
            raise InvalidRequest(f"{reason}; {str(error).partition(', or ')[0]}") from error
        raise
