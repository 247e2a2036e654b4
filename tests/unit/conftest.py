import asyncio
from dataclasses import replace
from unittest.mock import patch

import pytest

from woodpecker.tools import backup
from woodpecker.tools.backup.cutting import NoCut
from woodpecker.tools.backup.ends import plan_alone
from woodpecker.tools.backup.problems import texts_of


@pytest.fixture
def no_threads(monkeypatch):
    """Virtual time cannot wait for a thread, so files are read and written in the loop."""

    async def at_once(work, *args):
        return work(*args)

    monkeypatch.setattr(asyncio, "to_thread", at_once)


@pytest.fixture
def without_a_cut(monkeypatch):
    """Have a backup use the method that remains for read-only access and for older members.

    It does not say so, like one of the first versions, so that its other problems stand out.
    """
    copy = backup.copying._copy_once

    async def copy_silently(*arguments):
        made, problems = await copy(*arguments)
        others = [one for one in problems if str(one) != made.caveat]
        return replace(made, caveat="", lacks=texts_of(others)), others

    async def refuse(*_):
        raise NoCut("a test says so", is_final=True)

    monkeypatch.setattr("woodpecker.tools.backup.planning.find_cut", refuse)
    monkeypatch.setattr(backup.copying, "_copy_once", copy_silently)


@pytest.fixture
def logs_in_turn(monkeypatch, without_a_cut):
    """Have a backup end each log where it is when its turn comes, as earlier versions did.

    The logs then disagree as much as they can, and a restore must still cope with that.
    """
    copy = backup.copying._Copier._copy_pchannel

    async def copy_to_tail(copier, name, target):
        plan = copier._plan
        later = await plan_alone(copier._env, copier._log_of(plan.copies[name].snapshot.manifest))
        copier._needs[name] = await copier._fold(later)
        with patch.object(plan, "copies", {name: later}):
            return await copy(copier, name, target)

    monkeypatch.setattr(backup.copying._Copier, "_copy_pchannel", copy_to_tail)
