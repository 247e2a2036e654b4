"""The pictures of the console in README.md: a service with load, looked at by Chromium for a minute.

make screenshots
"""

from __future__ import annotations

import asyncio
import json
import math
import os
import random
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from playwright.async_api import Page, async_playwright

from woodpecker.app.streaming import connect
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.messages import Message

DOCS = Path(__file__).parents[1] / "docs"
QUIET = ("--disable-gpu", "--disable-background-networking", "--disable-component-update")
SIZE = {"width": 1120, "height": 640}
MINUTE_S = 75  # the width of the graphs
STEP_S = 0.05
STATES = ("placed", "paid", "packed", "shipped")


async def write(client: StreamingClient, name: str, rate: float) -> None:
    """Orders, more in some seconds than in others."""
    channel = await client.create_channel(name)
    number, dice = 0, random.Random(name)
    async with channel.producer() as producer:
        while True:
            count = 1 + int(rate * STEP_S * (1 + 0.5 * math.sin(number / rate / 4)) * dice.random())
            await producer.send_many([order(number + each, dice) for each in range(count)])
            number += count
            await asyncio.sleep(STEP_S)


def order(number: int, dice: random.Random) -> Message:
    """One of them."""
    body = {
        "order": number,
        "state": dice.choice(STATES),
        "items": dice.randint(1, 9),
        "total": dice.randint(300, 30_000) / 100,
    }
    key = f"customer-{dice.randint(1, 400)}"
    return Message(json.dumps(body).encode(), key=key, type="order")


async def subscribe(channel: Channel, name: str) -> None:
    """Acknowledge whatever comes."""
    async with channel.subscribe(name) as messages:
        async for message in messages:
            await messages.ack(message)


async def take(page: Page, address: str) -> None:
    """Both pictures."""
    await page.goto(f"http://{address}/")
    await asyncio.sleep(MINUTE_S)
    await page.screenshot(path=DOCS / "console-overview.png")
    await page.goto(f"http://{address}/#/channels/orders")
    await page.get_by_role("button", name="Live").click()
    await asyncio.sleep(4)
    await page.screenshot(path=DOCS / "console-channel.png")


async def look(browser_path: str, service: str, address: str) -> None:
    """Write and read channels of ``service``, and take the pictures at ``address`` meanwhile."""
    async with connect(service) as client, async_playwright() as playwright:
        work = [
            asyncio.ensure_future(write(client, name, rate))
            for name, rate in (("orders", 900), ("payments", 300), ("shipments", 120))
        ]
        await asyncio.sleep(2)
        orders = await client.open_channel("orders")
        work += [asyncio.ensure_future(subscribe(orders, name)) for name in ("mail", "billing")]
        browser = await playwright.chromium.launch(executable_path=browser_path, args=list(QUIET))
        page = await browser.new_page(viewport=SIZE, device_scale_factor=1.5)  # type: ignore[arg-type]
        await take(page, address)
        await browser.close()
        for task in work:
            task.cancel()
        await asyncio.gather(*work, return_exceptions=True)


def main() -> None:
    """Start the service, look at it, end it."""
    browser_path = os.environ.get("CHROMIUM") or shutil.which("chromium")
    if browser_path is None:
        sys.exit("no browser: apt-get install chromium fonts-inter, or let CHROMIUM name one")
    with tempfile.TemporaryDirectory(prefix="shop-") as store:
        command = [sys.executable, "-m", "woodpecker", "--store", store, "up", "--json"]
        command += ["--port", "0", "--http", "127.0.0.1:0"]
        service = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        assert service.stdout is not None
        try:
            ready = json.loads(service.stdout.readline())
            asyncio.run(look(browser_path, ready["address"], ready["http"]))
        finally:
            service.terminate()
            service.wait()


if __name__ == "__main__":
    main()
