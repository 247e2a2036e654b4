"""Builds clients from URLs and settings. This is the one place that picks adapters."""


def __getattr__(name: str) -> object:
    # Loaded on first use, so that the small modules of this package stay cheap to import.
    if name != "connect":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from woodpecker.app.client import connect

    return connect
