"""What Windows cannot run is refused in one sentence, before anything is written."""

import pytest

import woodpecker as wp


@pytest.mark.parametrize(
    "words",
    [
        "log create orders",
        r"--store data\wal doctor",
        "--store memory:// up",
        "node serve",
        "coordinator serve",
        "logstore serve",
        "dev cluster --dir cluster",
        "group list",
        "bench append",
    ],
)
def test_local_stores_and_servers_point_to_wsl(command, words, tmp_path):
    (line,) = command(*words.split(), code=3).splitlines()
    assert b"is not supported on Windows: run Woodpecker in WSL 2" in line
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("option", ["url", "buffer", "metadata"])
async def test_the_library_takes_no_directory(option, tmp_path):
    with pytest.raises(wp.InvalidRequest, match="WSL 2"):
        await wp.connect(**{"url": "memory://", option: tmp_path.as_uri()}).open()
    assert list(tmp_path.iterdir()) == []
