"""The former place of ``woodpecker.app.streaming``. Released programs may import from here."""

from woodpecker.app.streaming import addresses_of, connect, make_dialer, service_addresses
from woodpecker.server.roles.streaming import Ready
from woodpecker.server.roles.streaming_process import StreamingProcess as Process
from woodpecker.server.roles.streaming_settings import ProcessSettings, make_settings

__all__ = [
    "Process", "ProcessSettings", "Ready", "addresses_of", "connect", "make_dialer", "make_settings",
    "service_addresses",
]  # fmt: skip
