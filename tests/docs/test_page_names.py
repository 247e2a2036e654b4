"""Whatever a message of this or an earlier release says to read still leads to its subject."""

import re

import pytest
from tests.docs.pages import ROOT
from tests.unit.cli.kit import Cli

# Every name that a release accepts, with a word of the title that it must lead to.
RELEASED_NAMES = {
    "channels": "Channels", "choosing": "Choosing", "cli": "command line", "cluster": "cluster",
    "console": "Console", "formats": "Formats", "from-kafka": "Kafka", "glossary": "Glossary",
    "iceberg": "Iceberg", "kubernetes": "Kubernetes", "logs": "log", "mirror": "Move",
    "mirror-running": "running", "mirror-sources": "Sources", "mirror-undo": "back",
    "modes": "Modes", "monitoring": "monitoring", "operations": "members",
    "other-languages": "languages", "performance": "Performance", "protocol": "Protocol",
    "queues": "queues", "recovery": "restore", "python": "Python", "retention": "Retention",
    "schemas": "schema", "security": "permissions", "spark": "Spark", "stores": "Stores",
    "systems": "systems", "tables": "Tables", "test-broker": "broker",
    "transactions": "transactions", "tutorial": "Tutorial", "upgrading": "Upgrade",
}  # fmt: skip

# What the errors, notices, help texts and alert files of releases promise on a page. Where the
# subject has moved, the page must link to it.
RELEASED_POINTERS = {
    "cli": ["$WOODPECKER_CONFIG", "## Errors and exit codes"],
    "cluster": ["## Add capacity", "balance.md#rebalancing", "cost.md"],
    "from-kafka": ["### Producer settings"],
    "iceberg": ["## Start a sink", ".pyiceberg.yaml"],
    "logs": ["log-details.md"],
    "mirror": ["mirror-sources.md"],
    "mirror-running": ["## When a topic stops"],
    "mirror-sources": ["## Log in to the source", "## Permissions"],
    "mirror-undo": ["## After the first write", "`Read` on the groups"],
    "modes": ["share a machine"],
    "operations": ["## Restart a member", "## Replace a dead member"],
    "recovery": ["## Recover a damaged log", "### Lost metadata"],
    "retention": ["## When space is freed"],
    "schemas": ["--schema-registry", "Protobuf"],
    "security": ["user add", "access.md#etcd", "access.md#which-clients-need-a-certificate"],
    "test-broker": ["`users`", "test-broker-settings.md"],
    "docs/cli.md": ["## Settings"],
    "docs/from-kafka.md": ["## Supported requests"],
    "docs/monitoring.md": ["alerts.md"],
    "docs/performance.md": ["bench targets"],
}


def printed(name: str) -> str:
    return Cli(None).ok("docs", name).decode()


@pytest.mark.parametrize(("name", "subject"), RELEASED_NAMES.items())
def test_a_released_name_leads_to_its_subject(name, subject):
    assert subject.lower() in re.search(r"^# .+", printed(name), re.MULTILINE)[0].lower()


@pytest.mark.parametrize("name", RELEASED_POINTERS)
def test_a_page_has_what_released_messages_promise(name):
    page = printed(name)
    assert [subject for subject in RELEASED_POINTERS[name] if subject not in page] == []


@pytest.fixture(scope="module")
def mentions() -> str:
    """The lines of the source, the alerts and the other shipped files that mention the manual."""
    files = (path for top in ("src", "deploy", "examples") for path in (ROOT / top).rglob("*"))
    texts = (path.read_bytes() for path in files if path.suffix != ".pyc" and path.is_file())
    lines = (line for text in texts if b"docs" in text for line in text.splitlines())
    return b"\n".join(line for line in lines if b"docs" in line).decode(errors="replace")


def test_messages_name_pages_and_headings_that_exist(mentions):
    found = set(re.findall(r"""(?:["']([\w ]+)["'] in `)?woodpecker docs ([a-z-]+)""", mentions))
    assert ("Lost metadata", "recovery") in found
    for heading, name in found:
        assert f"# {heading}" in printed(name)


def test_comments_and_alerts_name_files_that_exist(mentions):
    paths = set(re.findall(r"\bdocs/[a-z/-]+\.md", mentions))
    assert "docs/reference/alerts.md" in paths
    assert [path for path in paths if not (ROOT / path).exists()] == []
