"""Who may do what: the table of cases, and rules that hold whatever was granted."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from woodpecker.streaming.core.access.grants import (
    ANYBODY,
    MEMBER,
    AccessVerdict,
    Grant,
    Quota,
    Right,
    Rules,
    User,
    Who,
    is_known,
    known_by_certificate,
    may,
    may_use_group,
    patterns_seen,
    quotas_of,
    sees,
)

READ, WRITE, MANAGE, OPERATE = Right.READ, Right.WRITE, Right.MANAGE, Right.OPERATE
YES, NO, UNSEEN = AccessVerdict.YES, AccessVerdict.NO, AccessVerdict.UNSEEN

RULES = Rules(
    users={
        "alice": User(
            name="alice", grants=(Grant(right=WRITE, names="a.*"), Grant(right=READ, names="news"))
        ),
        "root": User(name="root", grants=(Grant(right=OPERATE),), certificate="root@laptop"),
        "new": User(name="new"),
    }
)
ALICE, ROOT, NEW, GONE = (Who(user=name) for name in ("alice", "root", "new", "gone"))


@pytest.mark.parametrize(
    ("who", "right", "name", "verdict"),
    [
        (ALICE, WRITE, "a.x", YES),
        (ALICE, WRITE, "a.", YES),
        (ALICE, WRITE, "a", UNSEEN),
        (ALICE, READ, "a.x", NO),  # no right contains another
        (ALICE, MANAGE, "a.x", NO),
        (ALICE, READ, "news", YES),
        (ALICE, READ, "news2", UNSEEN),
        (ALICE, WRITE, "b.x", UNSEEN),
        (ALICE, OPERATE, "", NO),
        (ROOT, OPERATE, "", YES),
        (ROOT, READ, "a.x", UNSEEN),  # whoever operates need not read
        (NEW, READ, "a.x", UNSEEN),
        (GONE, READ, "news", UNSEEN),
        (GONE, OPERATE, "", NO),
        (ANYBODY, READ, "news", UNSEEN),
        (ANYBODY, OPERATE, "", NO),
        (MEMBER, OPERATE, "", YES),
        (MEMBER, WRITE, "b.x", YES),
    ],
)
def test_the_table(who, right, name, verdict):
    assert may(RULES, who, right, name) is verdict
    assert may(Rules(), who, right, name) is YES  # without users all goes on as it was
    assert sees(RULES, who, name) is (verdict is not UNSEEN) or right is OPERATE


@pytest.mark.parametrize(
    ("who", "group", "may_use"),
    [
        (ALICE, "news", True),
        (ROOT, "news", False),  # alice reads what has this name
        (ROOT, "a.x", True),  # nobody may read such channels: alice may only write
        (ALICE, "reports", True),  # like groups from before there were grants
        (MEMBER, "news", True),
        (GONE, "reports", False),
        (ANYBODY, "reports", False),
    ],
)
def test_groups_of_consumers(who, group, may_use):
    assert may_use_group(RULES, who, group) is may_use
    assert may_use_group(Rules(), who, group)
    everything = replace(RULES.users["root"], grants=(Grant(right=READ, names="*"),))
    rules = replace(RULES, users={**RULES.users, "root": everything})
    assert may_use_group(rules, ROOT, group)
    assert may_use_group(rules, ALICE, "reports")  # who reads everything claims no names


def test_who_is_known():
    assert [is_known(RULES, who) for who in (ALICE, NEW, MEMBER, GONE, ANYBODY)] == [
        True, True, True, False, False,
    ]  # fmt: skip
    assert is_known(Rules(), ANYBODY)
    assert known_by_certificate(RULES, "root@laptop") == ROOT
    assert known_by_certificate(RULES, "") == ANYBODY  # as of a user without certificate


names = st.text("ab.", max_size=4)
patterns = st.builds(lambda name, star: name + star, names, st.sampled_from(["", "*"])).filter(bool)
grants = st.builds(Grant, right=st.sampled_from([READ, WRITE, MANAGE]), names=patterns)


@pytest.mark.deep
@given(st.lists(grants, max_size=6), names)
def test_the_patterns_of_a_listing_are_what_one_may_know_of(granted, name):
    rules = Rules(users={"u": User(name="u", grants=tuple(granted))})
    seen = list(patterns_seen(rules, Who(user="u")))
    fitting = [names for names in seen if Grant(right=READ, names=names).fits(name)]
    assert len(fitting) == sees(rules, Who(user="u"), name)  # once, not twice
    assert seen == sorted(seen, key=lambda names: names.removesuffix("*"))


def test_quotas_by_pattern():
    one, other = Quota(bytes_s=1), Quota(channels=2)
    rules = Rules(quotas={"a.*": one, "a.b*": other})
    assert dict(quotas_of(rules, "a.b.c")) == {"a.*": one, "a.b*": other}
    assert dict(quotas_of(rules, "a.c")) == {"a.*": one}
