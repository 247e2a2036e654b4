"""The proofs of the hello, worked out by hand."""

import hashlib
import hmac

import pytest

from woodpecker.errors import InvalidRequest
from woodpecker.log.formats import messages
from woodpecker.log.rpc import hello


def test_proofs_are_as_written() -> None:
    secret, of_node, of_client = b"secret", b"a" * 32, b"b" * 32
    asked = messages.Challenge(versions=(1, 1), auth="secret", nonce=of_node)
    said = hello.answer(asked, [secret], of_client, "me")
    by_hand = hmac.new(secret, b"client" + of_node + of_client, hashlib.sha256).digest()
    assert said.proof == by_hand
    who = messages.Welcome(node="n", incarnation="", store_id="", storage_url="", metadata_url="")
    told = hello.welcome(who, said, asked, secret, 0)
    by_hand = hmac.new(secret, b"node" + of_client + of_node, hashlib.sha256).digest()
    assert told.proof == by_hand


def test_one_common_secret_is_enough() -> None:
    asked = hello.challenge([b"new"], b"a" * 32)
    said = hello.answer(asked, [b"newer", b"new"], b"b" * 32, "me")
    assert hello.check_hello(said, asked, [b"new", b"old"]) == b"new"
    who = messages.Welcome(node="n", incarnation="", store_id="", storage_url="", metadata_url="")
    told = hello.welcome(who, said, asked, b"new", 0)
    hello.check_welcome(told, said, asked, [b"newer", b"new"])
    with pytest.raises(InvalidRequest):
        hello.check_welcome(told, said, asked, [b"newer"])
    with pytest.raises(InvalidRequest):
        hello.check_hello(said, asked, [b"old"])
