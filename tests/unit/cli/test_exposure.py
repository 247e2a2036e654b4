"""Which files doctor names."""

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from woodpecker.base.host.permissions import others_can_read


@pytest.mark.parametrize(
    ("above", "mode", "can"),
    [(0o755, 0o644, True), (0o755, 0o640, False), (0o750, 0o644, False), (0o751, 0o604, True)],
)
def test_others_need_the_file_and_a_way_to_it(above, mode, can):
    with TemporaryDirectory() as directory:  # pytest keeps its own ones to itself
        Path(directory).chmod(above)
        file = Path(directory) / "secret"
        file.write_text("known")
        file.chmod(mode)
        assert others_can_read(file) is can
        assert not others_can_read(Path(directory) / "missing")
