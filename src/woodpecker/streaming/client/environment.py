"""What all parts of one streaming client share."""

from dataclasses import field

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.senders import Senders
from woodpecker.streaming.client.connection.routing import Routing
from woodpecker.streaming.ports import Dialer
from woodpecker.streaming.settings import StreamSettings

HOW_TO_OPEN = "call its open(), or use it in `with` (`async with` and `await` for asyncio)"


@dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    """One per client. ``timeout_ms``: how long calls and messages are tried; ``name``: shown to nodes."""

    runtime: Runtime
    dialer: Dialer
    routing: Routing
    settings: StreamSettings
    timeout_ms: int
    name: str
    inspects: bool = False  # whether its reads only show messages, which is no delivery
    senders: Senders = field(init=False)
    instance: str = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "senders", Senders(self.runtime))
        object.__setattr__(self, "instance", self.runtime.token())
