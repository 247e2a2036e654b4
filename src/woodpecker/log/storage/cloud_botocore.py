"""Gets the keys of a profile with a role, single sign-on or a process from botocore."""

import functools
import os
import threading
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import botocore.session
from botocore import exceptions

from woodpecker.log.storage.cloud_errors import NO_KEYS_NOW, PROFILE_FAILED
from woodpecker.log.storage.cloud_profile import files_of

if TYPE_CHECKING:
    from obstore.store import S3Credential

# The SDK asks again five minutes before this, and botocore's keys last for at least ten.
LASTS = timedelta(minutes=6)
# botocore would turn to these if the profile gave no keys.
_OTHER_IDENTITIES = ("ec2-credentials-file", "boto-config", "container-role", "iam-role")
_MAY_PASS = ("Throttling", "TooManyRequestsException", "IDPCommunicationError")


class ProfileKeys:
    """Supplies the SDK with keys, from its own threads. Nothing is sent before it asks."""

    def __init__(
        self, profile: str, config: str, credentials: str, metadata: str, region: str
    ) -> None:
        self._profile = profile
        self._region = region
        self._lock = threading.Lock()
        self._session = botocore.session.Session(profile=profile)
        self._session.set_config_variable("config_file", config)
        self._session.set_config_variable("credentials_file", credentials)
        if metadata:
            self._session.set_config_variable("ec2_metadata_service_endpoint", metadata)

    def __call__(self) -> S3Credential:
        """Return keys, which botocore renews in time. Raises: OSError, for ``cloud_errors``."""
        try:
            with self._lock:
                keys = self._credentials().get_frozen_credentials()
        except Exception as error:  # noqa: BLE001  a process or a cache file can fail in any way
            mark = NO_KEYS_NOW if _may_pass(error) else PROFILE_FAILED
            reason = " ".join(str(error).split())
            raise OSError(f"<{mark}>AWS profile {self._profile}: {reason}</{mark}>") from None
        return {
            "access_key_id": keys.access_key,
            "secret_access_key": keys.secret_key,
            "token": keys.token,
            "expires_at": datetime.now(UTC) + LASTS,  # noqa: TID251  the SDK has its own clock
        }

    def _credentials(self) -> Any:  # noqa: ANN401  botocore has no types
        if not self._session.get_config_variable("region"):
            self._session.set_config_variable("region", self._region)
        for name in _OTHER_IDENTITIES:
            self._session.get_component("credential_provider").remove(name)
        if (found := self._session.get_credentials()) is None:
            raise LookupError("its settings are incomplete")
        return found


def _may_pass(error: Exception) -> bool:
    if isinstance(error, exceptions.ClientError):
        status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0)
        return bool(status >= 500 or error.response.get("Error", {}).get("Code") in _MAY_PASS)
    return isinstance(error, exceptions.ConnectionError | exceptions.HTTPClientError)


def keys_of(profile: str, region: str, env: Mapping[str, str]) -> ProfileKeys:
    """Return the source of a profile's keys, which all stores of a process share.

    Args:
        region: where a role is assumed if the profile names no region.
    """
    config, credentials = map(str, files_of(env))
    metadata = env.get("AWS_METADATA_ENDPOINT", "")
    return _shared(os.getpid(), profile, config, credentials, metadata, region)


@functools.cache
def _shared(_pid: int, *settings: str) -> ProfileKeys:
    return ProfileKeys(*settings)
