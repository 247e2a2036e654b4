"""The saved measurements, each with the version and the machine that it describes."""

import json
import os
import platform
import re
import subprocess
from pathlib import Path

import woodpecker
from woodpecker.base.host.machine import interpreter_build
from woodpecker.bench.peers import kafka_server, pulsar_server

ROOT = Path(__file__).resolve().parents[2]
RESULTS = Path(__file__).with_name("results.json")
# All parts of one file agree in these. Their commits may differ, and the page names each.
SHARED = ("version", "processor", "cores", "python", "build", "kafka", "pulsar")


class Failed(Exception):
    """A benchmark gave no figures that can be published."""


def load(path):
    return json.loads(path.read_text(encoding="utf-8")) if path.exists() else {}


def save(path, saved):
    new = path.with_name(f"{path.name}.new")
    new.write_text(json.dumps(saved, indent=1, sort_keys=True) + "\n", encoding="utf-8")
    new.replace(path)


def origin():
    """Describes this checkout and this machine. The commit is the last one that changed src."""

    def git(*words):
        return subprocess.check_output(["git", *words, "--", "src"], cwd=ROOT, text=True).strip()

    model = re.search(r"^model name\s*: (.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    changed = "-dirty" if git("status", "--porcelain") else ""
    return {
        "version": woodpecker.__version__,
        "commit": git("log", "-1", "--format=%h", "--abbrev=8") + changed,
        "processor": model[1] if model else platform.machine(),
        "cores": len(os.sched_getaffinity(0)),
        "python": platform.python_version(),
        "build": interpreter_build(),
        "kafka": kafka_server.VERSION,
        "pulsar": pulsar_server.VERSION,
    }


def is_mixed(origins):
    """Returns whether these describe several versions or machines."""
    # A release keeps the figures that were measured just before it got its number.
    kinds = {tuple(str(one[key]).removesuffix(".dev0") for key in SHARED) for one in origins}
    return len(kinds) > 1
