"""Re-exports names that moved to ``woodpecker.server``, for programs that still import them."""

from woodpecker.base.security.credentials import parse_address
from woodpecker.server.http import HttpServer, Look, Page

__all__ = ["HttpServer", "Look", "Page", "parse_address"]
