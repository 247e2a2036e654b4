"""The state of a streaming node, as commands and the console show it."""


def node_state(*, is_alive: bool, draining: bool, frozen: bool, is_sick: bool = False) -> str:
    """Describe the state of a streaming node in words."""
    words = [
        "sick" if is_sick else "gone" * (not is_alive),
        "draining" * draining,
        "frozen" * frozen,
    ]
    return ", ".join(word for word in words if word) or "active"
