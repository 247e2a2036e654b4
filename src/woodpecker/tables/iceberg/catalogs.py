"""Finds a catalog as pyiceberg does, and turns the errors of catalogs and buckets into ours."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from pyiceberg import catalog as catalogs
from pyiceberg import exceptions
from pyiceberg.catalog import Catalog, MetastoreCatalog, list_catalogs, load_catalog
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.io import FileIO
from pyiceberg.table import CommitTableResponse
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.utils.config import Config

from woodpecker.errors import Conflict, InvalidRequest, NotFound, Unavailable, WoodpeckerError
from woodpecker.tables.iceberg import TableGone, rest
from woodpecker.tables.iceberg.ports import StartOver
from woodpecker.tables.iceberg.storage import sync_local

CatalogInput = Catalog | str | None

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
    settings: Any = catalogs._ENV_CONFIG.get_catalog_config(name) or {}  # noqa: SLF001  what load_catalog reads
    is_http = str(settings.get("uri")).startswith("http")
    if is_http and str(settings.get("type") or "rest").lower() == "rest":
        return rest.GuardedCatalog(name, **settings)
    return load_catalog(name)


class SinkCatalog:
    """Stands in for the catalog of a table, so that pyiceberg does not see a conflict.

    It would repeat the commit on top of the newer snapshot, which may hold the same messages [C321].

    Attributes:
        is_metastore: whether pyiceberg writes the metadata files, and not a server.
    """

    def __init__(self, catalog: Catalog) -> None:
        self.is_metastore = isinstance(catalog, MetastoreCatalog)
        self._catalog: Any = catalog
        if isinstance(catalog, RestCatalog):
            rest.guard(catalog._session)  # noqa: SLF001  pyiceberg has no setting for that
        elif self.is_metastore and "_write_metadata" not in vars(catalog):
            vars(catalog)["_write_metadata"] = partial(_write_synced, self._write_metadata)

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401  anything of the catalog
        return getattr(self._catalog, name)

    def commit_table(self, *arguments: Any, **options: Any) -> CommitTableResponse:  # noqa: ANN401  passed on
        """Raises: Conflict, and pyiceberg's errors."""
        try:
            response: CommitTableResponse = self._catalog.commit_table(*arguments, **options)
        except (exceptions.CommitFailedException, exceptions.BadRequestError, ValueError) as error:
            # A commit to another branch breaks no requirement, but takes the sequence number.
            is_lost = isinstance(error, exceptions.CommitFailedException)
            if not is_lost and "sequence number" not in str(error):
                raise
            raise Conflict(f"other writers keep changing the table: {error}") from error
        if not self.is_metastore:
            sync_local([response.metadata_location], response.metadata.location)
        return response

    def _delete_old_metadata(self, *arguments: object) -> None:
        # A server has deleted the files itself, and pyiceberg would warn that they are missing.
        if self.is_metastore:
            self._catalog._delete_old_metadata(*arguments)  # noqa: SLF001  pyiceberg calls this


def _write_synced(
    write: Callable[..., None], metadata: TableMetadata, io: FileIO, metadata_path: str
) -> None:
    """Sync a metadata file before the catalog names it, or a power cut could break the table."""
    write(metadata, io, metadata_path)
    sync_local([metadata_path], metadata.location)


@contextmanager
def translated(table: str) -> Iterator[None]:
    """Raise Woodpecker's errors, with the name of the table, for those of the block."""
    try:
        with rest.guarded():
            yield
    except (InvalidRequest, NotFound) as error:
        raise type(error)(f"table {table}: {error}") from None
    except (WoodpeckerError, StartOver, *_BUGS):
        raise
    except exceptions.NoSuchTableError as error:
        raise TableGone(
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
        # pydantic cannot parse what a gateway answers in the place of a catalog.
        is_garbled = type(error).__module__.startswith("pydantic")
        if isinstance(error, _INVALID_TYPES) and not is_garbled:
            raise InvalidRequest(
                f"table {table}: {text}. Check the configuration of the catalog and of the table"
            ) from error
        raise Unavailable(
            f"table {table}: its catalog or its storage has failed ({text}). "
            "Check that both are running, and their addresses in the catalog's configuration"
        ) from error
