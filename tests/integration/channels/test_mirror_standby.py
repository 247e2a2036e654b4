"""``woodpecker mirror`` between two servers that both have users and TLS."""

import json
import re

import pytest
from tests.combinations.day.clients.base import Login, Refused
from tests.combinations.day.clients.cli import CliClient
from tests.combinations.day.services import Standalone
from tests.combinations.day.stores import Location
from tests.docs import pages
from tests.kit.servers.certificates import make_certificates


def check_fields(command, answer):
    """Compare an answer with the manual's row, which names an answer's own fields and its lists'."""
    page = (pages.ROOT / "docs/reference/mirror-checks.md").read_text()
    (row,) = re.findall(rf"^\| `{command}` \|(.*)", page, re.MULTILINE)
    lists = re.findall(r"`(\w+)` with ([^;.]*)", row)
    assert set(re.findall(r"`(\w+)`", re.sub(r" with [^;.]*", "", row))) == set(answer)
    for name, fields in lists:
        assert set(re.findall(r"`(\w+)`", fields)) == set(answer[name][0])


@pytest.fixture
def start(tmp_path, request, monkeypatch):
    """Starts a server, and returns the command lines of its operator and of its user ``ann``."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    files = make_certificates(tmp_path / "certificates")
    flags = [
        f"--tls-ca={files.ca_file}",
        f"--tls-cert={files.server_certificate_file}",
        f"--tls-key={files.server_key_file}",
    ]

    def start(name, *grants):
        service = Standalone(tmp_path / name, Location(str(tmp_path / name / "store")), flags)
        request.addfinalizer(service.close)
        service.location.create()
        operator = CliClient(service, Login(tls=files))
        key = operator.json("user", "add", "ann", *grants)["credential"]
        service.start()
        return operator, CliClient(service, Login(tls=files, key=key))

    return start


def messages(shell):
    found = map(json.loads, shell.run("consume", "orders", "--format", "jsonl").splitlines())
    return sorted(
        (
            one["partition"],
            one["offset"],
            one["key"],
            one["payload"],
            one["type"],
            one["properties"][0],
        )
        for one in found
    )


def test_a_standby_takes_over_when_its_source_is_gone(start, tmp_path):
    primary, reader = start("primary", "--read", "orders*")
    _, standby = start("standby", *(f"--{right}=orders*" for right in ("read", "write", "manage")))
    primary.run("channel", "create", "orders", "--partitions=2")
    lines = tmp_path / "lines"
    sent = [
        {"key": f"k{n}", "payload": f"order {n}", "type": "paid", "properties": {"by": "card"}}
        for n in range(8)
    ]
    lines.write_text("\n".join(map(json.dumps, sent)))
    primary.run("produce", "orders", str(lines), "--format", "jsonl")
    primary.reset_group("orders", "billing", "latest")
    file = tmp_path / "source.properties"
    run = (
        "mirror",
        "run",
        primary.service.servers[0].kafka,
        "--topics=orders*",
        f"--client-config={file}",
    )

    def log_in(mechanism, password):
        file.write_text(
            f"security.protocol=SASL_SSL\nssl.ca.location={reader.login.tls.ca_file}\n"
            f"sasl.mechanism={mechanism}\nsasl.username=ann\nsasl.password={password}\n"
        )

    for mechanism in ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"):
        log_in(mechanism, "wrong")
        with pytest.raises(Refused, match="cannot log in"):
            standby.run(*run)
        log_in(mechanism, reader.login.key.partition(":")[2])
        plan = standby.json(*run, "--dry-run")
        assert (plan["topics"][0]["lag"], plan["groups"]) == (8, ["billing"])
    check_fields("mirror run --dry-run", plan)
    assert standby.topics() == []

    assert "lag 0" in standby.run(*run, "--once")
    assert messages(standby) == messages(primary)
    primary.produce("orders", [("k", "never copied")])
    status = standby.json("mirror", "status")
    check_fields("mirror status", status)
    assert [(one["state"], one["lag"]) for one in status["topics"]] == [("behind", 1)]
    assert [(one["group"], one["state"]) for one in status["groups"]] == [("billing", "caught up")]

    primary.service.close()
    with pytest.raises(AssertionError, match="gone for good, use --force"):
        standby.run("mirror", "promote", "orders*")
    for _ in range(2):
        assert "orders is promoted" in standby.run("mirror", "promote", "orders*", "--force")
    standby.produce("orders", [("k", "after the failover")])
    assert standby.group_lags() == {"billing": 1}


def test_a_hidden_topic_and_a_write_after_the_promotion_are_reported(start, tmp_path):
    primary, reader = start("primary", "--read", "orders")
    standby, _ = start("standby")
    for name in ("orders", "hidden"):
        primary.run("channel", "create", name)
    file = tmp_path / "source.properties"
    file.write_text(
        f"bootstrap.servers={primary.service.servers[0].kafka}\nsecurity.protocol=SASL_SSL\n"
        f"ssl.ca.location={reader.login.tls.ca_file}\nsasl.mechanism=PLAIN\n"
        f"sasl.username=ann\nsasl.password={reader.login.key.partition(':')[2]}\n"
    )
    config = f"--client-config={file}"
    plan = standby.json("mirror", "run", config, "--topics=orders,hidden", "--dry-run")
    standby.run("mirror", "run", config, "--once")
    assert standby.json("mirror", "status", "--check")["topics"][0]["is_ready"]
    with pytest.raises((AssertionError, Refused), match="orders was last complete"):
        standby.run("mirror", "status", "--check", "--max-age=0s")
    with pytest.raises((AssertionError, Refused), match="behind cannot be overridden"):
        standby.run("mirror", "promote", "orders", "--allow=behind:orders")
    shown = standby.run("mirror", "promote", "orders", config, "--allow=retention:orders")
    assert "note: --allow retention:orders matches no finding" in shown
    check_fields("mirror promote", standby.json("mirror", "promote", "orders", config))
    for side in (primary, standby):
        side.produce("orders", [("k", "late")])
    with pytest.raises((AssertionError, Refused), match="offsets 0 to 0 only in the source"):
        standby.run("mirror", "promote", "orders", config)
    assert "no topic that matches hidden" in plan["notes"][0]
    # The source counts a subscription that belongs to another user.
    primary.run("user", "grant", "ann", "read", "hidden")
    primary.produce("hidden", [("k", "read"), ("k", "unread")])
    primary.read_in_subscription("hidden", "mailer", 1)
    standby.run("mirror", "run", config, "--topics=hidden", "--once")
    with pytest.raises(
        (AssertionError, Refused), match="list hidden` there, and let each one finish"
    ):
        standby.run("mirror", "promote", "hidden", config)
    standby.run("mirror", "promote", "hidden", config, "--allow=subscriptions:hidden")


@pytest.mark.slow
@pytest.mark.parametrize("has_acls", [False, True])
def test_a_user_with_the_listed_permissions_goes_back(start, tmp_path, has_acls):
    primary, reader = start("primary", "--read", "orders")
    standby, ann = start("standby", *(() if has_acls else ("--read=orders", "--manage=orders")))
    acls = [f"{one} topic orders" for one in ("read", "describe-configs", "alter-configs")]
    for acl in (*acls, "describe group billing", "delete group billing") if has_acls else ():
        standby.run("acl", "add", "ann", *acl.split())
    primary.run("channel", "create", "orders")
    primary.produce("orders", [("k", "one"), ("k", "two")])
    primary.reset_group("orders", "billing", "earliest")
    file = tmp_path / "source.properties"
    file.write_text(
        f"security.protocol=SASL_SSL\nssl.ca.location={reader.login.tls.ca_file}\n"
        f"sasl.mechanism=PLAIN\nsasl.username=ann\nsasl.password={reader.login.key.partition(':')[2]}\n"
    )
    source = primary.service.servers[0].kafka
    standby.run("mirror", "run", source, f"--client-config={file}", "--once")
    standby.run("mirror", "promote", "orders", "--watch=0s")
    standby.reset_group("orders", "billing", "latest")
    with pytest.raises(Refused, match="cannot be overridden"):
        ann.run("mirror", "revert", "orders", "--allow", "truncated:orders")
    with pytest.raises(Refused, match="no mirrored or promoted topic matches"):
        ann.run("mirror", "revert", "other")
    plan = ann.json("mirror", "revert", "orders", "--return-offsets", "--dry-run")
    check_fields("mirror revert", plan)
    assert (plan["is_done"], plan["groups"][0]["offsets"][0]["wanted"]) == (False, 2)
    assert primary.group_lags() == {"billing": 2}
    assert "is a read-only mirror" in ann.run("mirror", "revert", "orders", "--return-offsets")
    assert primary.group_lags() == {"billing": 0}
    assert standby.json("mirror", "revert", "orders", "--dry-run")["groups"] == []
