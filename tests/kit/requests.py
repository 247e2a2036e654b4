"""Lists the unary requests of the streaming service, as the code declares them."""

import importlib
import pkgutil
from typing import Any

from woodpecker.streaming import requests, work_frames
from woodpecker.streaming.requests.base import DECLARED, Request, Service

MODULES = [work_frames] + [
    importlib.import_module(f"{requests.__name__}.{module.name}")
    for module in pkgutil.iter_modules(requests.__path__)
]


def requests_of(*services: Service) -> list[type[Request[Any]]]:
    """Return the requests that these services answer, or all, sorted by name."""
    found = [
        kind for kind, declared in DECLARED.items() if declared.service in (services or Service)
    ]
    return sorted(found, key=lambda kind: kind.__name__)
