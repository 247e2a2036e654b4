"""A real OAuth server for tests: oidc-provider from npm, which is installed on first use."""

import json
from base64 import b64encode
from collections.abc import Mapping, Sequence
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import Request

from tests.kit.servers.npm import install_from_npm

from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.host.programs import MADE
from woodpecker.testing.servers.process import ServerProcess, free_port

PACKAGE = "oidc-provider@9.18.0"
LIBRARY = "node_modules/oidc-provider/lib/index.js"
TIMEOUT_S = 30.0


async def install_oidc_provider() -> Path:
    """Return the path of the library, in a clone or a cache. Raises: as ``install_from_npm``."""
    found = MADE.parent / "oidc" / LIBRARY
    return found if found.exists() else await install_from_npm(PACKAGE, LIBRARY)


class OidcServer(ServerProcess):
    """Gives JSON Web Tokens to ``clients``, whose names become the tokens' subjects.

    It has new keys after each start. Its own methods block.

    Args:
        library: the result of ``install_oidc_provider``.
    """

    AUDIENCE = "woodpecker"
    SECRET = "the-secret-of-every-client"

    def __init__(
        self, data_dir: Path, library: Path, clients: Sequence[str], *, lifetime_s: int = 3600
    ) -> None:
        port = free_port()
        self.issuer = f"http://127.0.0.1:{port}"
        self.token_url = f"{self.issuer}/token"
        script = Path(__file__).with_suffix(".mjs")
        argv = ["node", script, library, port, lifetime_s, self.SECRET, *clients]
        super().__init__(list(map(str, argv)), ready_url=f"{self.issuer}/jwks", data_dir=data_dir)

    @property
    def flags(self) -> list[str]:
        """The flags with which a server of Woodpecker accepts these tokens."""
        return ["--oauth-issuer", self.issuer, "--oauth-audience", self.AUDIENCE]

    def token(self, client: str, audience: str = AUDIENCE) -> str:
        """Get a token with the client's credentials."""
        form = {"grant_type": "client_credentials", "resource": f"urn:{audience}"}
        login = b64encode(f"{client}:{self.SECRET}".encode()).decode()
        headers = {"Authorization": f"Basic {login}"}
        answer = _send(Request(self.token_url, urlencode(form).encode(), headers))
        return str(json.loads(answer)["access_token"])

    def set_groups(self, groups: Mapping[str, Sequence[str]]) -> None:
        """Give the next tokens of these clients the claim ``groups``."""
        _send(Request(f"{self.issuer}/groups", json.dumps(groups).encode()))

    def rotate(self) -> None:
        """Sign with a new key from now on, and keep publishing the older ones."""
        _send(Request(f"{self.issuer}/rotate", b""))

    def withdraw(self) -> None:
        """Publish only the newest key."""
        _send(Request(f"{self.issuer}/withdraw", b""))


def _send(request: Request) -> bytes:
    with open_directly(request, timeout_s=TIMEOUT_S) as response:
        return response.read()
