"""Names that were here before ``server`` was; programs may still import them."""

from woodpecker.rpc.credentials import parse_address
from woodpecker.server.http import HttpServer, Look, Page

__all__ = ["HttpServer", "Look", "Page", "parse_address"]
