"""A configuration with one issuer admits exactly those whom release 0.2.0 admits, to do the same."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

from tests.integration.released_kit import ROOT, released_env
from tests.processes import clean_env


def test_both_versions_decide_alike_about_every_token(tmp_path):
    argv = [sys.executable, Path(__file__).with_name("admissions.py"), tmp_path / "store"]
    before, now = (
        json.loads(subprocess.check_output(argv, env=env, cwd=tmp_path, timeout=120))
        for env in (released_env("e1653240"), clean_env(PYTHONPATH=str(ROOT / "src")))
    )
    assert now == before
    admitted = [one[0] for one in now.values() if one]
    print(f"{len(admitted)} of {len(now)} tokens are admitted")  # noqa: T201
    assert set(admitted) == {"ann", "bob", "a:b", "pods/ann", "Group:staff"}
