"""Tries every changing request of gRPC and Kafka's protocol as each user of ``changes_table.py``."""

import itertools
from contextlib import asynccontextmanager

import pytest
from tests.unit.kafka import changes_table as table
from tests.unit.kafka.changes_kit import ATTEMPTS, WITHOUT_TRACE, Scene
from tests.unit.kafka.owner_kit import a_company

from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.kafka.wire.apis import APIS
from woodpecker.streaming.core.access import ownership, users
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.requests import Request
from woodpecker.streaming.requests.base import DECLARED, Callers, Declaration, Service
from woodpecker.testing.virtual import on_virtual_time

# A `use` on these names would keep the owner from creating them, so it is granted afterwards.
LATE = {
    user: [one for one in grants if one == f"use {table.HERE}"]
    for user, grants in table.COLUMNS.items()
}
DENIALS = "DENIED", "GONE", "there is no channel"


def test_every_request_and_command_is_decided():
    """Give a new one a row in ``changes_table.py``, or list it there among those that need none."""
    assert table.undecided() == set()
    assert {door: rows.keys() for door, rows in ATTEMPTS.items()} == {
        door: table.CHANGING[door].keys() for door in ATTEMPTS
    }


def test_a_planted_request_is_noticed(monkeypatch):
    planted = type("PlantedRequest", (Request,), {})
    monkeypatch.setitem(DECLARED, planted, Declaration(Service.HANDLER, Callers.USERS, "", "", ""))
    monkeypatch.setitem(APIS, 999, type("Api", (), {"name": "PlantedApi"}))
    assert table.undecided() == {("native", "PlantedRequest"), ("kafka", "PlantedApi")}


@asynccontextmanager
async def all_users():
    async with a_company() as company:
        for user, grants in table.COLUMNS.items():
            await company.grant(user, *(one for one in grants if one not in LATE[user]))
        before = await company.access.load()
        late = [(user, users.make_grant(*one.split())) for user in LATE for one in LATE[user]]
        after = before
        for user, grant in late:
            after = users.granted(after, user, [grant])
        yield company, before, after


async def is_answered(company, door, attempt, user):
    """Make an attempt, and return whether its response is anything but a denial."""
    try:
        if callable(attempt):
            answer = await attempt(user)
        elif door == "native":
            answer = await company.call(user, attempt)
        else:
            answer = await company.kafka(user).ask(attempt)
            return "error_code=30" not in repr(answer) and "error_code=31" not in repr(answer)
    except (Refused, InvalidRequest, NotFound) as error:
        answer = error
    return not any(text in f"{getattr(answer, 'refusal', answer)}" for text in DENIALS)


async def served_users(rules, door, row, numbers):
    """Return the users for whom a request has changed anything."""
    (company, before, after), served, scene = rules, set(), None
    is_creation = ": a new" in row
    for user in table.COLUMNS:
        if scene is None:
            await company.access.change(lambda _: before)
            await (scene := Scene(company, next(numbers))).begin()
            attempt = await ATTEMPTS[door][row](scene)
            if not is_creation:
                await company.access.change(lambda now: users.with_acls(after, now.acls))
            state = await scene.state()
        has_answer = await is_answered(company, door, attempt, user)
        if await scene.state() != state:
            served.add(user)
            scene = None
        elif has_answer and row in WITHOUT_TRACE[door]:
            served.add(user)
    return served


@pytest.mark.deep
@pytest.mark.parametrize("door", ATTEMPTS)
@on_virtual_time
async def test_a_request_changes_something_only_for_the_users_of_its_row(door):
    wrong, numbers = {}, itertools.count()
    async with all_users() as rules:
        for row, needs in table.CHANGING[door].items():
            served, allowed = await served_users(rules, door, row, numbers), table.allowed(needs)
            if served != allowed:
                wrong[row] = {"served": served - allowed, "refused": allowed - served}
    assert not wrong, "\n".join(map(str, wrong.items()))


@on_virtual_time
async def test_a_rule_that_forgets_owners_is_noticed(monkeypatch):
    monkeypatch.setattr(ownership, "is_same", lambda *_: True)
    async with all_users() as rules:
        assert "read" in await served_users(rules, "kafka", "OffsetCommit", itertools.count())
