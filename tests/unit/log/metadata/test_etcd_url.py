import pytest

from woodpecker.log.metadata.etcd_rpc import EtcdLogin
from woodpecker.log.metadata.etcd_url import PASSWORD, USER, lets_anybody_in, login_of


@pytest.mark.parametrize(
    ("given", "environ", "wanted"),
    [
        ("", {}, None),
        ("", {USER: "e", PASSWORD: "p"}, ("e", "p")),
        ("u:s%3A", {USER: "e", PASSWORD: "p"}, ("u", "s:")),
        ("u", {PASSWORD: "p"}, ("u", "p")),
        ("e", {USER: "e", PASSWORD: "p"}, ("e", "p")),
        ("u", {USER: "e", PASSWORD: "p"}, ("u", "")),
    ],
)
def test_the_user_of_the_url_never_gets_the_password_of_another(given, environ, wanted):
    expected = None if wanted is None else EtcdLogin(user=wanted[0], password=wanted[1])
    assert login_of(given, environ) == expected


@pytest.mark.parametrize(
    ("url", "environ", "expected"),
    [
        ("etcd://a:1/wal", {}, True),
        ("etcd://a:1/wal?ca_file=ca.pem", {}, True),
        ("etcd://me:pw@a:1/wal", {}, False),
        ("etcd://a:1/wal", {USER: "me", PASSWORD: "pw"}, False),
        ("etcd://a:1/wal?cert_file=me.pem&key_file=me.key", {}, False),
    ],
)
def test_an_etcd_that_asks_for_nothing_is_told(url, environ, expected) -> None:
    assert lets_anybody_in(url, environ) is expected
