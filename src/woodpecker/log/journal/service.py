"""Re-exports names that moved to ``woodpecker.server``, for programs that still import them."""

from woodpecker.server.roles.logstore import Ready, Service, ServiceSettings, make_settings

__all__ = ["Ready", "Service", "ServiceSettings", "make_settings"]
