"""What `deploy/` names is there: metrics of rules and dashboard, flags of the command lines. Validators accept it."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys

import pytest
from tests.docs.pages import ROOT
from typer.main import get_command

from woodpecker.cli.main import app
from woodpecker.logstore.metrics import ALL
from woodpecker.observability.names import Counter, Gauge, Histogram
from woodpecker.server.roles.streaming_pages import MEMBER, PCHANNEL

DEPLOY = ROOT / "deploy"


def test_metrics_exist() -> None:
    text = "".join(path.read_text() for path in (DEPLOY / "monitoring").iterdir())
    named = {
        re.sub("_(total|sum|count)$", "", name) for name in re.findall(r"woodpecker_(\w+)", text)
    }
    known = {str(each) for kind in (Counter, Gauge, Histogram) for each in kind}
    known |= {f"stream_{name}" for name in (*MEMBER, *PCHANNEL, "assignments")}
    known |= {f"logstore_{metric.name}" for metric in ALL} | {"events"}
    assert len(named) > 10
    assert named <= known


def test_the_dashboard_is_json_with_panels() -> None:
    assert len(json.loads((DEPLOY / "monitoring" / "dashboard.json").read_text())["panels"]) == 9


def test_flags_exist() -> None:
    files = ("systemd/woodpecker.service", "container/compose.yaml", "kubernetes/woodpecker.yaml")
    up = get_command(app).commands["up"]  # type: ignore[attr-defined]
    known = {flag for parameter in up.params for flag in parameter.opts}
    for file in files:
        lines = (DEPLOY / file).read_text().splitlines()
        used = [line for line in lines if not line.startswith("#")]
        named = set(re.findall(r"(?<![\w-])--[a-z]+", "\n".join(used)))
        assert {"--dir", "--advertise", "--http"} <= named <= known, file


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "command", "install"),
    [
        ("systemd/woodpecker.service", "systemd-analyze verify {}", "apt install systemd"),
        ("monitoring/alerts.yaml", "promtool check rules {}", "apt install prometheus"),
        ("container/compose.yaml", "docker-compose -f {} config", "docker-compose 2 or newer"),
        (
            "kubernetes/woodpecker.yaml",
            "kubernetes-validate --strict {}",
            "pip install kubernetes-validate",
        ),
    ],
)
def test_validators_accept_it(file, command, install, tmp_path) -> None:
    argv = command.format(file).split()
    if shutil.which(argv[0]) is None:
        pytest.skip(f"needs {argv[0]}: {install}")
    copy = shutil.copytree(DEPLOY, tmp_path / "deploy")
    # systemd wants to see the program.
    text = (copy / file).read_text().replace("/opt/woodpecker/bin/woodpecker", sys.executable)
    (copy / file).write_text(text)
    done = subprocess.run(argv, cwd=copy, capture_output=True, text=True, check=False, timeout=60)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
