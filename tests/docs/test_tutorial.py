"""docs/guides/tutorial.md runs as printed, in one shell, and prints what it says."""

import re
import sys

import pytest
from tests.docs import pages

pytestmark = pytest.mark.integration

PAGE = "docs/guides/tutorial.md"
# A reader waits where the page says so. A failed step must not leave the processes running.
PRELUDE = f"""
trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT
exec 2>errors.log
await() {{ until eval "$1"; do ((SECONDS < 200)); sleep 0.1; done; }}
handled() {{ await "(( \\$(grep -o 'handled [0-9][0-9]*$' billing.log | sort -u | wc -l) == $1 ))"; }}
PATH={sys.prefix}/bin:$PATH
"""


def test_the_tutorial(shell):
    shell.move_ports(7300, 3)
    shell.env["WOODPECKER_STREAMING_KAFKA"] = "off"
    names = re.findall(r"Save this as `(.+)`", (pages.ROOT / PAGE).read_text(encoding="utf-8"))
    for name, program in zip(names, pages.blocks(PAGE, "python"), strict=True):
        (shell.directory / name).write_text(shell.text(program), encoding="utf-8")
    start, send, work, letters, report, crash, finish = pages.blocks(PAGE, "sh")
    has_letter = f"await '{letters.strip()} | grep .'"
    script = [PRELUDE, start, send, work, "handled 20", has_letter, report]
    script += [crash, "handled 120", finish]
    try:
        output = shell.run("\n".join(script), ("bash", "-e"), timeout_s=230)
    finally:
        sys.stdout.writelines(log.read_text() for log in shell.directory.glob("*.log"))
    letter, _, reports = output.partition("\n")
    assert letter == '{"id": 0, "customer": "ada", "cents": 0}'
    assert reports == "".join(pages.blocks(PAGE, "text"))
