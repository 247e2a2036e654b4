"""Finds a catalog as pyiceberg does, and turns the errors of catalogs and buckets into ours."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TypeAlias

from pyiceberg import exceptions
from pyiceberg.catalog import Catalog, list_catalogs, load_catalog
from pyiceberg.utils.config import Config

from woodpecker.errors import Conflict, InvalidRequest, NotFound, Unavailable, WoodpeckerError
from woodpecker.iceberg.ports import StartOver

CatalogInput: TypeAlias = Catalog | str | None

_DENIED_TYPES = (
    PermissionError,
    exceptions.ForbiddenError,
    exceptions.UnauthorizedError,
    exceptions.OAuthError,
)
# pyarrow, boto3 and the drivers of databases tell a refusal from an outage only in their text.
_DENIED_TEXT = re.compile(
    r"access.?denied|permission denied|read-?only (database|file system)|authentication failed"
    r"|invalid_?access_?key|signature_?does_?not_?match",
    re.IGNORECASE,
)
_INVALID_TYPES = (
    ValueError,
    ImportError,
    NotImplementedError,
    exceptions.BadRequestError,
    exceptions.NoSuchPropertyException,
    exceptions.NotInstalledError,
    exceptions.ValidationError,
)
_BUGS = (AssertionError, AttributeError, LookupError, NameError, TypeError)
# A URL has a password, if any, before an @ or in an option.
_PRIVATE_URL = re.compile(r"(?<=://)(?=\S*[@?;&])\S+")
_NAMES = re.compile(r"'[^']*'|\S*/\S*")


def find_catalog(name: str | None) -> Catalog:
    """Connect to a catalog of pyiceberg's configuration. Raises: NotFound, and pyiceberg's errors."""
    name = name or Config().get_default_catalog_name()
    known = list_catalogs()
    if name.lower() not in known:
        others = f"choose one of {', '.join(known)}, or " if known else ""
        raise NotFound(
            f"no catalog is called {name!r}: {others}describe it in ~/.pyiceberg.yaml or in "
            f"variables such as PYICEBERG_CATALOG__{name.upper().replace('-', '_')}__URI "
            "(see `woodpecker docs iceberg`)"
        )
    return load_catalog(name)


@contextmanager
def translated(table: str) -> Iterator[None]:
    """Raise Woodpecker's errors, with the name of the table, for those of the block."""
    try:
        yield
    except (InvalidRequest, NotFound) as error:
        raise type(error)(f"table {table}: {error}") from None
    except (WoodpeckerError, StartOver, *_BUGS):
        raise
    except exceptions.NoSuchTableError as error:
        raise NotFound(
            f"table {table} was dropped or renamed: start the sink with the name that it has now"
        ) from error
    except exceptions.CommitFailedException as error:
        raise Conflict(f"table {table} was changed by another writer") from error
    # Each kind of catalog and of storage raises the errors of another library.
    except Exception as error:
        first_line = str(error).strip().partition("\n")[0]
        text = _PRIVATE_URL.sub("...", f"{type(error).__name__}: {first_line}").rstrip(".")
        if isinstance(error, _DENIED_TYPES) or _DENIED_TEXT.search(_NAMES.sub("", text)):
            raise InvalidRequest(
                f"table {table}: permission denied ({text}). The sink must be allowed to create "
                "and change the table in its catalog, and to read and write its files"
            ) from error
        if "No default path" in text:
            raise InvalidRequest(
                f"table {table} has no place for its files: set `warehouse` in the catalog's "
                "configuration"
            ) from error
        if isinstance(error, _INVALID_TYPES):
            raise InvalidRequest(
                f"table {table}: {text}. Check the configuration of the catalog and of the table"
            ) from error
        raise Unavailable(
            f"table {table}: its catalog or its storage has failed ({text}). "
            "Check that both are running, and their addresses in the catalog's configuration"
        ) from error
