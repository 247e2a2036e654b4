"""``woodpecker acl`` and ``woodpecker user password``."""

import asyncio
import shlex

import pytest
from msgspec import structs
from tests.unit.cli.kit import Cli
from tests.unit.kafka.acl_kit import acls
from typer.testing import CliRunner

import woodpecker as wp
from woodpecker.app.streaming import access_of
from woodpecker.base.security.keyring import Keyring
from woodpecker.cli.main import app
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Rules, User


@pytest.fixture
def cli(tmp_path):
    cli = Cli(str(tmp_path / "store"))
    cli.ok("log", "create", "any")
    return cli


def set_password(cli, data):
    return CliRunner().invoke(app, ["--store", cli.store, "user", "password", "ann"], input=data)


async def authorizer_of(cli):
    async with wp.connect(cli.store) as store:
        runtime = store.environment.runtime
        return Authorizer(Keyring(runtime=runtime), runtime, await access_of(store).load())


@pytest.mark.parametrize(
    ("end", "encoding"), [("", "utf-8"), ("\n", "utf-8-sig"), ("\r\n", "utf-16")]
)
def test_a_password_comes_from_standard_input(cli, end, encoding):
    assert set_password(cli, f" pä:ss {end}".encode(encoding)).exit_code == 0
    assert asyncio.run(authorizer_of(cli)).plain("ann", " pä:ss ").who.user == "ann"
    assert len(cli.json("user", "list")[0]["passwords"]) == 2
    cli.ok("user", "password", "ann", "--remove")
    assert cli.json("user", "list") == []


@pytest.mark.parametrize("data", [b"", b"\n", b"two\nlines", b"\xe4", b"x" * 2000], ids=len)
def test_input_that_is_no_password_is_refused(cli, data):
    done = set_password(cli, data)
    assert (done.exit_code, "standard input" in done.stderr) == (3, True)


def test_an_acl_is_added_listed_and_removed(cli):
    set_password(cli, "secret")
    words = "ann", "read", "topic", "pay.*", "--host", "::1"
    cli.ok("acl", "add", *words, "--deny")
    assert cli.ok("acl", "list").split()[-7:] == b"ann deny read topic pay. prefix ::1".split()
    assert cli.json("acl", "list", "bob") == []
    assert "no such ACL" in cli("acl", "remove", *words).stderr
    assert "describe-configs" in cli("acl", "add", "ann", "manage", "topic", "t").stderr
    cli.ok("acl", "remove", *words, "--deny")
    assert cli.json("acl", "list") == []


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("read topic *.cards", "a prefix followed by *"),
        ("read topic a,b", "a prefix followed by *"),
        ("read group *-test", "a prefix followed by *"),
        ("write group g", "use all, read, delete"),
        ("read cluster", "use all, create, alter"),
    ],
)
def test_a_denial_that_would_deny_nothing_is_refused(cli, words, advice):
    assert advice in cli.fails(3, "acl", "add", "ann", *words.split(), "--deny")
    assert cli.json("acl", "list") == []


def test_an_acl_for_an_unknown_user_is_added_with_a_warning(cli):
    set_password(cli, "secret")
    assert "no user 'nan'" in cli("acl", "add", "nan", "all", "topic", "*", "--deny").stderr
    assert not cli("acl", "add", "*", "create", "cluster").stderr
    assert len(cli.json("acl", "list")) == 2


@pytest.mark.parametrize("first", ["add", "password"])
def test_the_first_user_is_announced_once(cli, first):
    def is_announced(command):
        done = CliRunner().invoke(app, ["--store", cli.store, "user", command, "ann"], input="pw")
        assert done.exit_code == 0, done.stderr
        return "first user" in done.stderr

    assert [is_announced(command) for command in (first, "add", "password")] == [True, False, False]


def test_every_acl_that_kafkas_tools_can_store_is_removed(cli):
    set_password(cli, "secret")
    prefix, denial = acls("ann", "allow read topic pay*; deny read group -g* ::1")
    literal = structs.replace(prefix, name="pay*", is_prefix=False)
    odd = [denial, structs.replace(prefix, name="*"), structs.replace(prefix, user="User:a b")]

    async def store(*given):
        async with wp.connect(cli.store) as client:
            await access_of(client).change(lambda rules: users.with_acls(rules, given))

    asyncio.run(store(prefix, literal, *odd))
    assert "--literal`" in cli.fails(4, "acl", "remove", "ann", "read", "topic", "pay")
    for one in (literal, *odd):
        cli.ok("acl", "remove", *shlex.split(one.arguments))
    assert [one["name"] for one in cli.json("acl", "list")] == ["pay"]
    asyncio.run(store(literal))
    for _ in range(2):
        cli.ok("acl", "remove", "ann", "read", "topic", "pay*")
    assert cli.json("acl", "list") == []


@pytest.mark.parametrize("name", ["_cluster", "_cluster:ann", "*", "#ann", "ann ", "a\nb", "zoë"])
def test_a_name_that_would_be_mistaken_is_refused(cli, name):
    assert "user name" in cli.fails(3, "user", "add", name)


def test_a_group_gets_grants_and_acls_without_being_added(cli):
    first = cli("user", "grant", "Group:/org/Köln", "read", "orders.*")
    assert (first.exit_code, "refuses clients that do not log in" in first.stderr) == (0, True)
    cli.ok("acl", "add", "Group:@pods/shop", "all", "topic", "orders.cards", "--deny")
    assert cli.json("user", "groups") == [
        {"name": "/org/Köln", "grants": [{"right": "read", "names": "orders.*"}], "acls": 0},
        {"name": "@pods/shop", "grants": [], "acls": 1},
    ]
    assert "/org/Köln" in cli.ok("user", "groups").decode()
    (listed,) = cli.json("acl", "list", "Group:@pods/shop")
    assert (listed["user"], listed["is_group"]) == ("Group:@pods/shop", True)
    assert cli.json("acl", "list", "@pods/shop") == cli.json("user", "list") == []
    assert "need not be added" in cli.fails(3, "user", "add", "Group:staff", "--no-key")
    assert "user name" in cli.fails(3, "acl", "add", "%staff", "read", "topic", "t")
    assert "user revoke" in cli("user", "remove", "Group:/org/Köln").stderr
    assert "has no grant" in cli("user", "revoke", "Group:/org/Köln", "write", "orders.*").stderr
    cli.ok("user", "revoke", "Group:/org/Köln", "read", "orders.*")
    cli.ok("acl", "remove", "Group:@pods/shop", "all", "topic", "orders.cards", "--deny")
    assert cli.json("user", "groups") == []
    assert not asyncio.run(authorizer_of(cli)).is_open


def test_a_stored_user_whose_name_looks_like_a_group_keeps_it(cli):
    async def store_as_an_older_version():
        async with wp.connect(cli.store) as store:
            await access_of(store).change(lambda _: Rules(users={"Group:a": User(name="Group:a")}))

    asyncio.run(store_as_an_older_version())
    cli.ok("user", "grant", "Group:a", "read", "t")
    cli.ok("acl", "add", "Group:a", "write", "topic", "t")
    assert cli.json("user", "groups") == []
    assert cli.json("user", "list")[0]["grants"] == [{"right": "read", "names": "t"}]


def test_a_later_user_of_the_same_name_inherits_no_permission(cli):
    assert cli("user", "add", "ann").exit_code == 0
    for words in ("ann read topic cards", "ann write topic cards --deny", "* read topic news"):
        cli.ok("acl", "add", *words.split())
    cli.ok("user", "remove", "ann")
    assert cli("user", "add", "ann").exit_code == 0
    left = {(one["user"], one["is_deny"]) for one in cli.json("acl", "list")}
    assert left == {("ann", True), ("*", False)}
