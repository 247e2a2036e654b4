"""Proofs in headers: who knows the key is let in, for his own call and time alone."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from woodpecker.base.security import passes
from woodpecker.base.security.passes import (
    BadPass,
    key_text,
    member_pass,
    read,
    stored_pass,
    user_pass,
)
from woodpecker.errors import InvalidRequest

KEY = key_text(bytes(range(36)))
ANN = user_pass(f"ann:{KEY}")
OLD, NEW, OTHER = (member_pass(secret) for secret in (b"old", b"new", b"other"))


def test_a_proof_fits_its_key_call_and_time() -> None:
    shown = passes.header([ANN], "/a", 1_000_000)
    found = read(shown, "/a")
    assert found.user == "ann"
    assert found.fits([stored_pass(OTHER), stored_pass(ANN)]) == stored_pass(ANN)
    assert found.fits([stored_pass(OTHER)]) is None
    assert read(shown, "/b").fits([stored_pass(ANN)]) is None
    assert read(shown.replace("1000000", "1000001"), "/a").fits([stored_pass(ANN)]) is None
    assert read(shown.replace("ann", "bob"), "/a").fits([stored_pass(ANN)]) is None
    assert found.is_timely(1_000_000 + passes.LIFE_MS)
    assert not found.is_timely(1_000_001 + passes.LIFE_MS)
    assert KEY not in shown and KEY not in repr(ANN)


def test_two_secrets_count_while_one_replaces_the_other() -> None:
    both = read(passes.header([NEW, OLD], "/a", 5), "/a")
    assert both.fits([stored_pass(OLD)]) and both.fits([stored_pass(NEW)])
    assert both.fits([stored_pass(OTHER)]) is None


@given(st.text(max_size=60))
def test_whatever_comes_is_read_or_refused(text: str) -> None:
    for shown in (passes.SCHEME + text, passes.SCHEME + "ann/5/" + text):
        with suppress(BadPass):
            assert read(shown, "/a").fits([stored_pass(ANN)]) is None


@pytest.mark.parametrize(
    "text", ["", "ann", KEY, f"ann:{KEY[:-4]}", "ann:wpk_", f":{KEY}", "ann:x"]
)
def test_what_is_no_credential_is_refused_at_once(text: str) -> None:
    with pytest.raises(InvalidRequest, match="key"):
        user_pass(text)
