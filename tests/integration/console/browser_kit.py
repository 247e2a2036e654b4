"""A real Chromium for tests of the console: Debian's, or the one that CHROMIUM names."""

import asyncio
import os
import shutil
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import pytest
from playwright.sync_api import Browser, ConsoleMessage, Page, expect, sync_playwright

REFUSED = "Failed to load resource: the server responded with"  # the pages tell of it themselves

# Without them it talks to its maker, also in a closed network.
QUIET = (
    "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync",
)  # fmt: skip


@contextmanager
def chromium(*flags: str) -> Iterator[Browser]:
    """Skips the test where there is none."""
    found = os.environ.get("CHROMIUM") or shutil.which("chromium") or shutil.which("google-chrome")
    if found is None:
        pytest.skip("no browser: apt-get install chromium, or let CHROMIUM name one")
    # The default of five seconds is less than the server allows itself for a page.
    expect.set_options(timeout=30_000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=found, args=[*QUIET, *flags])
        try:
            yield browser
        finally:
            browser.close()


@contextmanager
def watched(browser: Browser, **options: object) -> Iterator[Page]:
    """A page of which nothing may go wrong: no error, no dialog, nothing refused by its content policy."""
    troubles: list[str] = []
    page = browser.new_page(**options)  # type: ignore[arg-type]
    page.on("pageerror", lambda error: troubles.append(str(error)))
    page.on("dialog", lambda dialog: (troubles.append(dialog.message), dialog.dismiss()))

    def hear(message: ConsoleMessage) -> None:
        if message.type == "error" and not message.text.startswith(REFUSED):
            troubles.append(message.text)

    page.on("console", hear)
    try:
        yield page
    finally:
        page.close()
    assert not troubles


def done(work: Callable[[], Awaitable[None]]) -> None:
    """Run it to its end. In a thread: Playwright has the loop of this one."""
    with running(work):
        pass


@contextmanager
def running(work: Callable[[], Awaitable[None]]) -> Iterator[None]:
    """Run ``work`` beside the test; it must end by itself."""
    errors: list[BaseException] = []

    async def main() -> None:
        await work()

    def run() -> None:
        try:
            asyncio.run(main())
        except BaseException as error:  # noqa: BLE001  told in the thread of the test
            errors.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        thread.join()
    if errors:
        raise errors[0]
