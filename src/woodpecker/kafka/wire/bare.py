"""The messages of a login after version 0 of SaslHandshake: a length and a token, without a request's header."""

from woodpecker.kafka.wire.apis import APIS, SASL_AUTHENTICATE
from woodpecker.kafka.wire.frames import SIZE, Request
from woodpecker.kafka.wire.session_api import SaslAuthenticateRequest, SaslAuthenticateResponse
from woodpecker.kafka.wire.tables import Part

BARE = -2  # stands for the version of such a message


def is_token(frame: memoryview) -> bool:
    """Whether it is a token and not SaslAuthenticate, which is accepted too. No valid token begins like that."""
    return frame[:2] != SASL_AUTHENTICATE.to_bytes(2)


def read_token(frame: memoryview, client: str) -> Request:
    """The request that a token stands for."""
    body = SaslAuthenticateRequest(auth_bytes=bytes(frame))
    return Request(
        api=APIS[SASL_AUTHENTICATE], version=BARE, correlation=0, client=client, body=body
    )


def write_token(answer: object) -> list[Part]:
    """The frame of the answer. A refusal has none: the client sees only that the connection ends."""
    assert isinstance(answer, SaslAuthenticateResponse)
    return [] if answer.error_code else [SIZE.pack(len(answer.auth_bytes)), answer.auth_bytes]
