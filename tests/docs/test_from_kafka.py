"""docs/reference/from-kafka.md: its commands run as printed. Its program runs in tests/kafka."""

import shutil

import pytest
from tests.docs import pages
from tests.docs.conftest import Shell

pytestmark = pytest.mark.integration

PAGE = "docs/reference/from-kafka.md"


@pytest.mark.slow
def test_the_commands(shell: Shell) -> None:
    if shutil.which("kcat") is None:
        pytest.skip("needs kcat; on Debian: apt install kcat")
    (use,) = pages.blocks(PAGE, "sh", section="Try it")
    (groups,) = pages.blocks(PAGE, "sh", section="Groups")
    shell.move_ports(9092, 1)
    ready = shell.serve("woodpecker up --port 0 --kafka 127.0.0.1:9092", bool)
    assert shell.text("Kafka on 127.0.0.1:9092") in ready
    assert shell.run(use) == "paid\n"
    assert (
        shell.run("kcat -q -b 127.0.0.1:9092 -X auto.offset.reset=earliest -G mailer -c 1 orders")
        == "paid\n"
    )
    assert "mailer" in shell.run(groups)
