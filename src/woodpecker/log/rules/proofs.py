"""Checks that two processes see the same store and not a copy.

A copy of a store has the same id, logs and names, so none of those can show the difference. A
client that found a process through a store's records asks it for a **proof**. The process writes a
new random token to its store and returns it. If the client finds the token in its own store, the
two stores are the same. In a separate copy it is missing. The token is written only after the
request, because an older one may have been copied.
"""

from woodpecker.base.lazy_dataclasses import dataclass

KEPT_TOKENS = 64  # earlier callers may not have checked their tokens yet


@dataclass(frozen=True, slots=True, kw_only=True)
class Proof:
    """A process's response: the record that it wrote to, and the token that it wrote."""

    process: str  # its name in the store, where each process overwrites a single record
    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Tokens:
    """The record of one process: its most recent tokens, oldest first."""

    tokens: tuple[str, ...]

    def with_new(self, token: str) -> Tokens:
        """The record after one more proof was asked for."""
        return Tokens(tokens=(*self.tokens, token)[-KEPT_TOKENS:])

    def show(self, proof: Proof) -> bool:
        """Whether the process that gave the proof wrote this record."""
        return proof.token in self.tokens


NO_TOKENS = Tokens(tokens=())
