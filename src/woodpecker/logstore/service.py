"""Names that were here before ``server`` was; programs may still import them."""

from woodpecker.server.roles.logstore import Ready, Service, ServiceSettings, make_settings

__all__ = ["Ready", "Service", "ServiceSettings", "make_settings"]
