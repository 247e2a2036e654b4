"""Logins as older and less common clients send them."""

import asyncio
from base64 import b64encode

import pytest

from woodpecker.base.security import scram
from woodpecker.base.security.passes import KEY_BYTES, key_text
from woodpecker.kafka.wire.apis import SASL_AUTHENTICATE, SASL_HANDSHAKE
from woodpecker.kafka.wire.frames import SIZE, write_request
from woodpecker.kafka.wire.session_api import SaslAuthenticateRequest, SaslHandshakeRequest
from woodpecker.kafka.wire.topics_api import MetadataRequest
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Rules

KEY = key_text(bytes(KEY_BYTES))
METADATA = 3


@pytest.fixture
def rules():
    return users.with_key(users.with_user(Rules(), "shop"), "shop", KEY, 0)


@pytest.fixture
async def exchange(address):
    """Sends a frame after version 0 of the handshake; the answer without its length."""
    reader, writer = await asyncio.open_connection(*address.split(":"))

    async def send(frame):
        writer.write(frame)
        (size,) = SIZE.unpack(await reader.readexactly(SIZE.size))
        return await reader.readexactly(size)

    request = SaslHandshakeRequest(mechanism="SCRAM-SHA-256")
    await send(write_request(SASL_HANDSHAKE, 0, 1, "old", request))
    yield send
    writer.close()


def bare(text):
    return SIZE.pack(len(text)) + text.encode()


async def log_in(exchange, key):
    start = scram.ClientStart(user="shop", nonce="nonce")
    final = start.answer((await exchange(bare(start.text))).decode(), key.encode())
    final.check((await exchange(bare(final.text))).decode())


async def test_tokens_come_bare_and_requests_follow(exchange):
    await log_in(exchange, KEY)
    answer = await exchange(write_request(METADATA, 1, 7, "old", MetadataRequest(topics=[])))
    assert answer.startswith(SIZE.pack(7))


async def test_a_wrong_key_ends_the_connection(exchange):
    with pytest.raises(asyncio.IncompleteReadError):
        await log_in(exchange, "wpk_wrong")


async def test_a_request_instead_of_a_token_is_not_served(exchange):
    with pytest.raises(asyncio.IncompleteReadError):
        await exchange(write_request(METADATA, 1, 7, "old", MetadataRequest(topics=[])))


async def test_tokens_may_still_come_in_requests(exchange):
    request = SaslAuthenticateRequest(auth_bytes=b"n,,n=shop,r=nonce")
    assert b"r=nonce" in await exchange(write_request(SASL_AUTHENTICATE, 0, 2, "old", request))


def test_a_user_may_name_themselves_as_the_authorization_id():
    asked = scram.challenge(scram.begin("n,a=shop,n=shop,r=nonce"), b"salt", "more")
    final = f"c={b64encode(b'n,a=shop,').decode()},r=noncemore,p=AAAA"
    with pytest.raises(scram.ScramError, match="the key is wrong"):
        asked.check(final, [], "sha256")
    with pytest.raises(scram.ScramError, match="on behalf of another user"):
        scram.begin("n,a=boss,n=shop,r=nonce")
