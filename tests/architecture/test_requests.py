"""A request is declared once, and no list repeats it."""

from tests.kit.requests import MODULES, requests_of

from woodpecker.streaming.requests import Request


def test_every_request_is_declared() -> None:
    defined = {
        kind
        for module in MODULES
        for kind in vars(module).values()
        if isinstance(kind, type) and issubclass(kind, Request)
    }
    assert defined - {Request} == set(requests_of())
