"""Helm renders the chart with the values of docs/guides/kubernetes.md. No Kubernetes runs."""

import re

import pytest
import yaml
from tests.docs.manifests import helm
from tests.docs.pages import blocks

pytestmark = pytest.mark.integration

PAGE = "docs/guides/kubernetes.md"


def test_the_guides_values_create_what_its_commands_use():
    (install,), (console,) = (blocks(PAGE, "", section=name) for name in ("Install", "Console"))
    values = [*re.findall(r"--set (\S+)", install + console), "tls.existingSecret=certificate"]
    text = helm("template", "woodpecker", "--set", ",".join(values))
    objects = {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(text)}

    assert ("Service", re.search(r"service/(\S+)", console)[1]) in objects
    members = objects["StatefulSet", re.search(r"exec (\S+)-0", install)[1]]
    container = members["spec"]["template"]["spec"]["containers"][0]
    assert f"image={container['image']}" in values
    assert {"secretRef": {"name": re.search(r"generic (\S+)", install)[1]}} in container["envFrom"]
