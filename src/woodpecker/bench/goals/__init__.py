"""The parts of ``bench targets``. Each module has ``async def measure(base, plan, say) -> list[Found]``."""
