"""Generates deploy/kubernetes from the Helm chart: ``python -m tests.docs.manifests``."""

import re
import subprocess

from tests.docs.deploy_files import DEPLOY

from woodpecker.base.host.programs import ProgramMissing, find_program

CHART = DEPLOY / "helm/woodpecker"
MANIFESTS = sorted((DEPLOY / "kubernetes").glob("*.yaml"))
DIVIDER = "# The rest of this file is generated from deploy/helm by `make manifests`.\n"


def helm(*words, chart=CHART):
    """Return what a command prints for the chart, or raise ValueError with Helm's complaint."""
    program = find_program("helm")
    if program is None:
        raise ProgramMissing("no helm: make servers")
    argv = [program, *words, chart]
    done = subprocess.run(argv, capture_output=True, text=True, check=False, timeout=60)
    if done.returncode:
        raise ValueError(done.stdout + done.stderr)
    return done.stdout


def generated(path):
    """Return a manifest's instructions, followed by the output of the template with its name."""
    # The instructions in outside.yaml turn TLS on by hand.
    outside = "--set=outside.domain=kafka.example.com,outside.trustedNetwork=true"
    options = outside, f"--show-only=templates/{path.name}"
    parts = re.split(r"---\n# Source: .*\n", helm("template", "woodpecker", *options))
    objects = "---\n".join(f"{part.strip()}\n" for part in parts if part.strip())
    return path.read_text().partition(DIVIDER)[0] + DIVIDER + objects


if __name__ == "__main__":
    for manifest in MANIFESTS:
        manifest.write_text(generated(manifest))
