"""Changes of who may do what."""

import pytest

from woodpecker.base.security.passes import key_text
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import (
    MOST_GRANTS,
    MOST_USERS,
    AccessVerdict,
    Grant,
    Quota,
    Right,
    Rules,
    Who,
    may,
)

ANN = users.with_user(Rules(), "ann")
READ = users.make_grant("read", "a.*")


def test_the_first_user_closes_the_service_for_good() -> None:
    assert Rules().is_open and not ANN.is_open
    emptied = users.without_user(ANN, "ann")
    assert not emptied.users and not emptied.is_open
    assert may(emptied, Who(user="ann"), Right.READ, "a") is AccessVerdict.UNSEEN


def test_grants_come_and_go_as_they_were_given() -> None:
    after = users.granted(ANN, "ann", [READ, READ])
    assert after.users["ann"].grants == (READ,)
    assert users.granted(after, "ann", [READ]) == after  # a repeat changes nothing
    assert users.revoked(after, "ann", [READ]) == ANN
    with pytest.raises(NotFound, match=r"no grant of read on 'a\.b'"):
        users.revoked(after, "ann", [Grant(right=Right.READ, names="a.b")])
    with pytest.raises(NotFound, match="no user 'bob'"):
        users.granted(after, "bob", [READ])


def test_two_keys_at_most_and_no_number_twice() -> None:
    rules = ANN
    for byte in (1, 2):
        rules = users.with_key(rules, "ann", key_text(bytes([byte] * 36)), 5)
    with pytest.raises(InvalidRequest, match="--key 1"):
        users.with_key(rules, "ann", key_text(bytes(36)), 5)
    rules = users.with_key(users.without_key(rules, "ann", 2), "ann", key_text(bytes(36)), 5)
    assert [key.number for key in rules.users["ann"].keys] == [1, 3]
    with pytest.raises(NotFound, match="no key 2"):
        users.without_key(rules, "ann", 2)


def test_limits_are_said() -> None:
    many = [users.make_grant("read", f"c{number}") for number in range(MOST_GRANTS + 1)]
    with pytest.raises(InvalidRequest, match="grant that prefix"):
        users.granted(ANN, "ann", many)
    full = Rules(users={str(n): ANN.users["ann"] for n in range(MOST_USERS)})
    with pytest.raises(InvalidRequest, match="which is the limit"):
        users.with_user(full, "bob")


@pytest.mark.parametrize(
    ("right", "names"),
    [("own", "*"), ("operate", "a"), ("read", "a*b"), ("read", ""), ("read", "a b*")],
)
def test_what_is_no_grant(right: str, names: str) -> None:
    with pytest.raises(InvalidRequest):
        users.make_grant(right, names)


def test_a_certificate_is_one_users() -> None:
    rules = users.with_user(ANN, "ann", certificate="laptop")
    assert users.with_user(rules, "ann", certificate="laptop") == rules
    with pytest.raises(InvalidRequest, match="belongs to user ann"):
        users.with_user(rules, "bob", certificate="laptop")


def test_secrets_and_quotas() -> None:
    rules = users.with_secret(users.with_secret(Rules(), "old"), "new")
    assert rules.secrets == ("new", "old")
    with pytest.raises(InvalidRequest, match="still valid"):
        users.with_secret(rules, "newest")
    assert users.with_newest_secret(rules).secrets == ("new",)
    limited = users.with_quota(Rules(), "a.*", Quota(bytes_s=5))
    assert users.with_quota(limited, "a.*", Quota()) == Rules()
