"""What an editor offers behind ``woodpecker.``, and the names that programs import."""

import woodpecker as wp
from woodpecker import blocking


def test_only_names_for_users_are_offered() -> None:
    for module in (wp, blocking):
        assert dir(module) == sorted(module.__all__)
        assert all(getattr(module, name) is not None for name in module.__all__)
