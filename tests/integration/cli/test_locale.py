"""Commands print where the locale is ASCII."""

import subprocess

from tests.processes import COMMAND, clean_env


def test_an_ascii_locale_gets_utf8(tmp_path):
    env = clean_env(LC_ALL="C", PYTHONUTF8="0", PYTHONCOERCECLOCALE="0")
    env.pop("PYTHONIOENCODING", None)
    done = subprocess.run(
        [*COMMAND, "--store", str(tmp_path), "config", "explain"],
        env=env,
        capture_output=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert not done.stdout.decode().isascii()
