"""SCRAM by the examples of its documents, and what is refused."""

import hmac
from base64 import b64encode

import pytest

from woodpecker.base.security import scram
from woodpecker.base.security.scram import ClientStart, ScramError

SALT = b"0123456789abcdef"


def test_the_example_of_rfc_7677():
    start = ClientStart(user="user", nonce="rOprNGfwEbeRWgbNEkqO")
    assert start.text == "n,,n=user,r=rOprNGfwEbeRWgbNEkqO"
    first = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
    final = start.answer(first, b"pencil")
    assert final.text.endswith("p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=")
    final.check("v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=")


def exchange(key: bytes, known: list[bytes], hash_name: str = "sha256"):
    """What both sides know at the end."""
    start = ClientStart(user="a=b,c", nonce="ours")
    asked = scram.challenge(scram.begin(start.text), SALT, "theirs")
    assert asked.start.user == "a=b,c"
    stored = [scram.stored_of(scram.salted(one, SALT, hash_name), hash_name) for one in known]
    final = start.answer(asked.text, key, hash_name)
    proven = asked.check(final.text, stored, hash_name)
    final.check(proven.text)
    return final, proven


@pytest.mark.parametrize("hash_name", ["sha256", "sha512"])
def test_either_of_two_keys_opens(hash_name):
    for key in (b"old", b"new"):
        final, proven = exchange(key, [b"old", b"new"], hash_name)
        assert final.session_key == proven.session_key
    with pytest.raises(ScramError, match="the key is wrong"):
        exchange(b"another", [b"old", b"new"], hash_name)


def test_a_server_that_does_not_know_the_key_is_found_out():
    final, _ = exchange(b"key", [b"key"])
    with pytest.raises(ScramError, match="could not prove"):
        final.check("v=" + "A" * 43 + "=")


def test_clients_that_repeat_their_nonce_get_in():
    """As librdkafka does before 2.6.1."""
    asked = scram.challenge(scram.begin("n,,n=u,r=ours"), SALT, "theirs")
    salted = scram.salted(b"key", SALT, "sha256")
    stored = scram.stored_of(salted, "sha256")
    without = "c=biws,r=oursourstheirs"
    auth = f"n=u,r=ours,{asked.text},{without}".encode()
    signature = hmac.digest(stored.stored, auth, "sha256")
    client = hmac.digest(salted, b"Client Key", "sha256")
    proof = bytes(a ^ b for a, b in zip(client, signature, strict=True))
    assert asked.check(f"{without},p={b64encode(proof).decode()}", [stored], "sha256")


@pytest.mark.parametrize(
    "said",
    ["", "n,,", "p=tls-unique,,n=u,r=x", "n,a=other,n=u,r=x", "n,,r=x", "n,,n=u", "n" * 5000, "y,,n=,r="],
)  # fmt: skip
def test_what_does_not_begin_a_login(said):
    with pytest.raises(ScramError):
        scram.begin(said)


@pytest.mark.parametrize("first", ["r=other,s=AA==,i=1", "r=ours,s=AA==,i=1", "r=oursx,s=!,i=1",
                                   "r=oursx,s=AA==,i=9999999", "r=oursx,s=AA==,i=x", "e=unknown-user"])  # fmt: skip
def test_what_a_client_does_not_take(first):
    with pytest.raises(ScramError):
        ClientStart(user="u", nonce="ours").answer(first, b"key")
