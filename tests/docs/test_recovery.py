"""docs/recovery.md: what an old copy of the metadata still knows is read into a new store."""

from __future__ import annotations

import pytest
from tests.docs.conftest import Shell
from tests.docs.pages import blocks

pytestmark = pytest.mark.integration

(RESCUE,) = blocks("docs/recovery.md", "sh")


def test_lost_metadata(shell: Shell) -> None:
    shell.run("""
        export WOODPECKER_STORE=/tmp/woodpecker-lost
        woodpecker log create orders
        printf 'paid\\npacked\\n' | woodpecker append orders
        mkdir /tmp/woodpecker-backup && cp $WOODPECKER_STORE/metadata.sqlite* /tmp/woodpecker-backup
        echo shipped | woodpecker append orders
        woodpecker log gc
        rm $WOODPECKER_STORE/metadata.sqlite*
    """)
    shell.run(RESCUE)
    found = shell.run("woodpecker --store /tmp/woodpecker-new read orders")
    assert found.splitlines()[:2] == ["paid", "packed"]
