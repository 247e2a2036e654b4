"""The examples for other languages: clients that have nothing of Woodpecker but its .proto files, or reflection."""

import shutil
import sys
from pathlib import Path

import pytest
from tests.integration.streaming_kit import up
from tests.processes import output_of

from woodpecker.streaming import connect

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture
async def service(tmp_path):
    found = up(tmp_path)
    await found.start()
    # The server is ready a moment before its coordinator leads, and not every example retries.
    async with connect([found.address]) as client:
        await client.create_channel("other")
    yield found
    found.cleanup()


async def program(*argv: str) -> list[str]:
    """The lines it prints."""
    return (await output_of(argv)).splitlines()


async def test_by_reflection_or_generated_code_alone(service):
    script = str(ROOT / "examples/any_language.py")
    lines = await program(sys.executable, script, service.address, "orders", "paid", "packed")
    assert [line.split()[1] for line in lines] == ["paid", "packed"]
    lines = await program(sys.executable, script, service.address, "orders", "shipped")
    assert [line.split()[1] for line in lines] == ["paid", "packed", "shipped"]

    # The worker uses generated code alone. Its second run shows that the first one's jobs are done.
    worker = (sys.executable, str(ROOT / "examples/any_language_worker.py"), service.address)
    assert await program(*worker, "orders", "w", "2") == ["0 1 paid", "1 1 packed"]
    assert await program(*worker, "orders", "w", "1") == ["2 1 shipped"]


@pytest.mark.slow
async def test_in_javascript_by_the_proto_files(service, tmp_path):
    if shutil.which("npm") is None:
        pytest.skip("needs Node.js with npm: apt install nodejs npm")
    folder = tmp_path / "examples/node"
    shutil.copytree(ROOT / "examples/node", folder)
    proto = tmp_path / "src/woodpecker/streaming/proto"
    shutil.copytree(ROOT / "src/woodpecker/streaming/proto", proto)
    await program("npm", "install", "--silent", "--prefix", str(folder))
    lines = await program("node", str(folder / "client.js"), service.address, "orders", "a", "b")
    assert [line.split()[1] for line in lines] == ["a", "b"]
