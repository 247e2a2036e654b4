"""The commands of the guide to autoscaling work as printed."""

import json
import os
import re
import shlex
import time

import pytest
import yaml
from tests.docs.conftest import Shell
from tests.docs.manifests import helm
from tests.docs.pages import ROOT, blocks

pytestmark = pytest.mark.integration

GUIDE = "docs/guides/autoscaling.md"
START, STATUS = blocks(GUIDE, "sh")


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_stopped_member_disappears_and_its_name_is_used_again(seaweed, shell: Shell) -> None:
    shell.moves["10.0.0."] = f"127.{os.getpid() % 250 + 1}.14."
    shell.use_bucket(seaweed)

    def start(machine: int, options: str = "") -> str:
        command = START.replace("10.0.0.1", f"10.0.0.{machine}").strip()
        return shell.serve(f"{command} {options}", lambda line: line.startswith("ready: member"))

    def wait_for(*names: str) -> None:
        until = time.monotonic() + 100
        while True:
            members = json.loads(shell.run(f"{STATUS.strip()} -o json"))["members"]
            if {one["name"]: bool(one["pchannels"]) for one in members} == dict.fromkeys(
                names, True
            ):
                return
            assert time.monotonic() < until, members
            time.sleep(1)

    start(1)
    start(2)
    wait_for("member-1", "member-2")
    shell.stop(1)
    wait_for("member-1")
    assert "member-2" in start(3, "--put-budget off")


def test_the_chart_leaves_the_number_of_members_to_an_autoscaler() -> None:
    [command] = re.findall(
        r"^helm install (.*?)```", (ROOT / GUIDE).read_text(), re.MULTILINE | re.DOTALL
    )
    name, chart, *options = shlex.split(command.replace("\\\n", ""))
    assert (ROOT / chart / "Chart.yaml").exists()
    objects = {one["kind"]: one for one in yaml.safe_load_all(helm("template", name, *options))}
    scaler = objects["HorizontalPodAutoscaler"]["spec"]
    assert (scaler["minReplicas"], scaler["maxReplicas"]) == (2, 8)
    assert not {"replicas", "volumeClaimTemplates"} & objects["StatefulSet"]["spec"].keys()
