"""Opens every page of the console in Chromium, and saves the pictures that README.md shows.

    make screenshots
    python demo/screenshots.py --all DIRECTORY    # also saves every page, at two widths

The service has three members with TLS and users. The run fails if a page reports an error.
"""

import argparse
import asyncio
import json
import math
import os
import random
import shutil
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from confluent_kafka import Consumer, Producer, ShareConsumer
from playwright.async_api import Page, async_playwright, expect
from tests.kit.servers.certificates import Certificates, make_certificates
from tests.kit.servers.member import MemberNode

import woodpecker as wp
from woodpecker.app.streaming import access_of, connect
from woodpecker.streaming.client.channel import Channel
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.client.write.producer import Producer as NativeProducer
from woodpecker.streaming.core.access.grants import Grant, Right
from woodpecker.testing.servers.process import Host

DOCS = Path(__file__).parents[1] / "docs"
QUIET = ("--disable-gpu", "--disable-background-networking", "--disable-component-update")
STEP_S = 0.1
GRAPH_S = 70  # The overview's graphs are at least a minute wide.
STATES = ("placed", "paid", "packed", "shipped")
USER = "ann"
LONG = "analytics.eu-central-1.checkout-service.payment-authorization-attempts.enriched.v12"
WIDTHS = (390, 1280)  # a phone's and a laptop's
# The address of each page, and a text that it shows once it has loaded.
PAGES = {
    "channels": "clicks",
    "channels/orders": "customer-",
    "channels/orders/partitions": "End offset",
    "channels/orders/subscriptions": "billing",
    "channels/orders/settings": "retention.ms",
    "channels/clicks": "newest messages",
    "channels/clicks/partitions": "of 500",
    "channels/images/subscriptions": "images.failed",
    "channels/images.failed": "photo-",
    f"channels/{LONG}": "customer-",
    f"channels/{LONG}/subscriptions": "Oldest unread",
    f"channels/{LONG}/replicas": "no replica",
    "channels/refunds": "refunds-1",
    "groups": "thumbnails",
    "groups/billing": "Committed offset",
    "transactions": "refunds-1",
    "logs": "stream.p0",
    "logs/stream.p0": "Payload",
    "members": "member-3",
    "users": "There are no ACLs",
    "doctor": "Test the store",
    "": "Write latency",
}


@asynccontextmanager
async def cluster(
    directory: Path, tls: Certificates
) -> AsyncIterator[tuple[list[MemberNode], str]]:
    """Run three members, and provide them with the key of a user who may do everything."""
    store = str(directory / "store")
    async with wp.connect(store) as opened:
        grants = [Grant(right=right) for right in Right]
        key = await access_of(opened).add_key(USER, grants=grants, with_key=True)
    members = []
    async with AsyncExitStack() as stack:
        for number in (1, 2, 3):
            host = Host(address=f"127.0.0.{number}")
            one = MemberNode(
                f"member-{number}", directory, store=store, host=host, serves_kafka=True
            )
            one.argv += ["--console", "write", "--tls-ca", str(tls.ca_file)]
            one.argv += ["--tls-cert", str(tls.server_certificate_file)]
            one.argv += ["--tls-key", str(tls.server_key_file)]
            one.spawn()
            stack.push_async_callback(one.kill)
            members.append(one)
        await asyncio.gather(*(one.wait_ready() for one in members))
        yield members, key


def order(number: int, dice: random.Random) -> Message:
    """Make up an order."""
    body = {
        "order": number,
        "state": dice.choice(STATES),
        "items": dice.randint(1, 9),
        "total": dice.randint(300, 30_000) / 100,
    }
    return Message(json.dumps(body).encode(), key=f"customer-{dice.randint(1, 400)}", type="order")


async def send_all(producer: NativeProducer, messages: list[Message]) -> None:
    """Send messages whose keys belong to different partitions."""
    await asyncio.gather(*map(producer.send, messages))


async def write(channel: Channel, rate: float) -> None:
    """Send orders at a rate that rises and falls."""
    number, dice = 0, random.Random(channel.name)
    async with channel.producer() as producer:
        while True:
            count = 1 + int(rate * STEP_S * (1 + 0.5 * math.sin(number / rate / 4)))
            await send_all(producer, [order(number + each, dice) for each in range(count)])
            number += count
            await asyncio.sleep(STEP_S)


async def subscribe(channel: Channel, name: str) -> None:
    """Acknowledge every message."""
    async with channel.subscribe(name) as messages:
        async for message in messages:
            await messages.ack(message)


async def fill(client: StreamingClient) -> Channel:
    """Create the channels and a queue with dead letters. Return the channel for the orders."""
    orders = await client.create_channel("orders", partitions=12, retention_age_s=7 * 86_400)
    await client.create_channel("refunds")
    clicks = await client.create_channel("clicks", partitions=500)
    dice = random.Random(0)
    async with clicks.producer() as producer:
        await send_all(producer, [order(number, dice) for number in range(600)])
    long = await client.create_channel(LONG, retention_age_s=86_400, retention_bytes=10**10)
    async with long.subscribe(f"{LONG}.reader"), long.producer() as producer:
        await producer.send(Message(b"x" * 500, key="customer-" + "7" * 80, type=LONG))
    images = await client.create_channel("images", partitions=2)
    async with images.producer() as producer:
        await send_all(producer, [Message(b"photo-%d.png" % n, key=f"{n}") for n in range(40)])
    options = {"max_deliveries": 5, "dead_letters": "images.failed", "prefetch": 0}
    async with images.subscribe("resize", shared=True, **options) as worker:  # type: ignore[call-overload]  # mixed types
        for _ in range(3):
            await worker.reject(await anext(worker))
        await worker.nack(await anext(worker), delay_s=3600)
    return orders


async def use_kafka(address: str, key: str, tls: Certificates) -> None:
    """Keep a transaction open, and read in a group of each protocol."""
    settings = {
        "bootstrap.servers": address,
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(tls.ca_file),
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": USER,
        "sasl.password": key.rpartition(":")[2],
    }
    producer = Producer(
        {**settings, "transactional.id": "refunds-1", "transaction.timeout.ms": 600_000}
    )
    await asyncio.to_thread(producer.init_transactions, 60)
    producer.begin_transaction()
    producer.produce("refunds", b"not committed yet")
    consumers = []
    for name, protocol in (("billing", "classic"), ("search", "consumer")):
        own = {"group.id": name, "client.id": f"{name}-1", "group.protocol": protocol}
        consumers.append(Consumer({**settings, **own, "auto.offset.reset": "earliest"}))
        consumers[-1].subscribe(["orders"])
    worker = ShareConsumer({**settings, "group.id": "thumbnails"})
    worker.subscribe(["images"])
    while True:
        for consumer in consumers:
            consumer.consume(500, 0)
        worker.poll(0)
        await asyncio.sleep(0.5)


async def load(page: Page, address: str, path: str) -> None:
    """Open a page, and wait until all its requests have been answered."""
    await page.goto(f"http://{address}/#/{path}")
    # Only the fragment has changed, so the previous page may still be showing.
    await page.reload(wait_until="networkidle", timeout=60_000)


async def visit(page: Page, address: str, key: str, directory: Path | None) -> None:
    """Log in and open every page and dialog."""

    async def save(name: str, text: str) -> None:
        await expect(page.locator("body")).to_contain_text(text, timeout=60_000)
        await expect(page.get_by_text("Loading …")).to_have_count(0, timeout=60_000)
        for width in WIDTHS if directory else ():
            await page.set_viewport_size({"width": width, "height": 800})
            await page.screenshot(path=f"{directory}/{name}-{width}.png")
            if await page.evaluate("document.documentElement.scrollWidth > innerWidth"):
                print(f"the page {name} is wider than {width} pixels", file=sys.stderr)
        if problems := await page.get_by_role("alert").all_inner_texts():
            raise RuntimeError(f"the page {name} reports {problems}")

    await page.goto(f"http://{address}/")
    await save("login", "Log in")
    await page.get_by_label("User").fill(USER)
    await page.get_by_label("Key").fill(key.rpartition(":")[2])
    await page.keyboard.press("Enter")
    await expect(page.locator("h1")).to_have_text("Overview", timeout=60_000)
    await load(page, address, "channels/orders")
    await page.get_by_label("Payload contains").fill('"order": 7,')
    await page.keyboard.press("Enter")
    await save("search", "Reached the end of all 12 partitions")
    await page.get_by_role("button", name="Send a message").click()
    await page.get_by_label("Message payload").fill('{"order": 0, "state": "test"}')
    await page.get_by_role("button", name="Send", exact=True).click()
    await save("send", "Sent to partition")
    await load(page, address, f"channels/{LONG}")
    await page.get_by_role("button", name="Delete channel").click()
    await save("delete", "to confirm")
    await page.keyboard.press("Escape")
    await page.get_by_role("button", name="Change retention").click()
    await page.get_by_label("Maximum age").fill("1s")
    await page.keyboard.press("Enter")
    await save("retention", "to confirm")
    for path, text in PAGES.items():
        await load(page, address, path)
        await save(path.replace("/", "-") or "overview", text)


async def take_for_readme(page: Page, address: str) -> None:
    """Save the overview and the live tail."""
    await page.set_viewport_size({"width": 1320, "height": 750})
    await load(page, address, "")
    await expect(page.locator(".charts canvas")).to_have_count(4, timeout=60_000)
    await page.screenshot(path=DOCS / "console-overview.png")
    await load(page, address, "channels/orders")
    await page.get_by_role("button", name="Live").click()
    await expect(page.locator(".live")).to_contain_text("messages received", timeout=60_000)
    await expect(page.locator(".messages li")).to_have_count(100, timeout=60_000)
    # The rate on the page is an average over three seconds.
    await asyncio.sleep(4)
    await page.screenshot(path=DOCS / "console-channel.png")


async def look(browser_path: str, directory: Path, pictures: Path | None) -> None:
    """Start the service, put it to work, and take the pictures."""
    tls = make_certificates(directory / "certificates")
    files = {"tls_cert": tls.client_certificate_file, "tls_key": tls.client_key_file}
    async with (
        cluster(directory, tls) as ((first, *_), key),
        connect(first.channels, key=key, tls_ca=tls.ca_file, **files) as client,  # type: ignore[arg-type]  # both are paths
        async_playwright() as playwright,
        asyncio.TaskGroup() as tasks,
    ):
        orders = await fill(client)
        jobs = (write(orders, 200), subscribe(orders, "mail"), use_kafka(first.kafka, key, tls))
        work = [tasks.create_task(job) for job in jobs]
        graphs_filled = tasks.create_task(asyncio.sleep(GRAPH_S))
        browser = await playwright.chromium.launch(executable_path=browser_path, args=list(QUIET))
        page = await browser.new_page(viewport={"width": WIDTHS[-1], "height": 800})
        errors: list[str] = []
        page.on("pageerror", lambda error: errors.append(str(error)))
        await visit(page, first.http, key, pictures)
        await graphs_filled
        await take_for_readme(page, first.http)
        await browser.close()
        for task in work:
            task.cancel()
    if errors:
        sys.exit("\n".join(errors))


def main() -> None:
    """Parse the command line and run."""
    parser = argparse.ArgumentParser(description="Take pictures of the console.")
    parser.add_argument("--all", type=Path, metavar="DIRECTORY", help="save every page here")
    wanted = parser.parse_args().all
    browser_path = os.environ.get("CHROMIUM") or shutil.which("chromium")
    if browser_path is None:
        sys.exit("no browser found: apt-get install chromium fonts-inter, or set CHROMIUM")
    with tempfile.TemporaryDirectory(prefix="shop-") as directory:
        asyncio.run(look(browser_path, Path(directory), wanted))


if __name__ == "__main__":
    main()
