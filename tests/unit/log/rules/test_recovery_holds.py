"""In every state of five journals, a log opens only if no acknowledged block can be hidden [C582]."""

from itertools import combinations, product

from woodpecker.log.rules import recovery_holds
from woodpecker.log.rules.manifest import Member
from woodpecker.log.rules.membership import NodeRecord

FATES = ("answers", "silent", "unregistered", "new disk")


def verdicts(names, *, are_noted, **told):
    """Yield for each state whether the log opens, and whether each pair has one that answers."""
    expected = [Member(node=name, incarnation="old") for name in names if are_noted]
    for chosen in product(FATES, repeat=len(names)):
        fates = dict(zip(names, chosen, strict=True))
        records = [
            NodeRecord(node=name, boot=boot, incarnation=disk, token="", address="")
            for name, fate in fates.items()
            if fate != "unregistered"
            for boot, disk in [(1, "new") if fate == "new disk" else (2, "old")]
        ]
        silent = [name for name, fate in fates.items() if fate == "silent"]
        missing = recovery_holds.missing_journals(
            expected, records, silent, replicas=3, **{"are_all_noted": are_noted} | told
        )
        yield not missing, all("answers" in pair for pair in combinations(chosen, 2))


def test_a_log_opens_exactly_when_that_is_safe():
    exact = {(True, True), (False, False)}
    for names in ("abc", "abcde"):
        assert set(verdicts(names, are_noted=True)) == exact
        assert set(verdicts(names, are_noted=False, count=len(names))) == exact


def test_without_a_list_or_a_count_no_log_opens():
    assert not any(opens for opens, _ in verdicts("abcde", are_noted=False))


def test_trusting_an_incomplete_list_or_a_low_count_is_not_safe():
    assert (True, False) in verdicts("abcde", are_noted=False, are_all_noted=True)
    assert (True, False) in verdicts("abcde", are_noted=False, count=4)


def test_doing_without_two_journals_is_not_safe(monkeypatch):
    monkeypatch.setattr(recovery_holds, "HARMLESS", 2)
    assert (True, False) in verdicts("abcde", are_noted=True)
