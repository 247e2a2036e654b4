"""Reads from each file in deploy/ how it starts its members."""

import json
import re
import secrets
import shlex
from dataclasses import dataclass, field, replace

import yaml
from tests.docs.pages import ROOT

DEPLOY = ROOT / "deploy"


@dataclass
class Launch:
    """One member's arguments and environment, with the file's variables expanded.

    Attributes:
        hosts: the names by which the file refers to this member.
        kafka_ports: the ports that the file opens for Kafka clients.
        probes: the HTTP paths that the file expects to succeed, with their port.
        scheme: the scheme with which the file expects to reach that port.
        console: a host name at which the file turns the console on, or "".
        health_check: Python code with which the file checks the member, or "".
    """

    args: list[str]
    env: dict[str, str]
    hosts: list[str]
    kafka_ports: list[int]
    probes: list[tuple[int, str]] = field(default_factory=list)
    scheme: str = "http"
    console: str = ""
    health_check: str = ""


def _expand(text, pattern, values):
    return re.sub(pattern, lambda found: values[found[1]], text)


def unit():
    lines = (DEPLOY / "systemd/woodpecker.service").read_text().splitlines()
    settings = [
        line.removeprefix("Environment=") for line in lines if line.startswith("Environment=")
    ]
    settings += (DEPLOY / "systemd/woodpecker.env").read_text().splitlines()
    env = dict(line.split("=", 1) for line in settings if line and not line.startswith("#"))
    (command,) = (line for line in lines if line.startswith("ExecStart="))
    args = shlex.split(_expand(command, r"\$\{(\w+)\}", env))[1:]
    return [Launch(args, env, ["auto"], [9092], [(7400, "/metrics")])]


def _with_console(launch, env):
    hosts = env["WOODPECKER_STREAMING_CONSOLE_HOSTS"]
    return replace(launch, env=launch.env | env, scheme="https", console=hosts)


def unit_with_console():
    """The unit with the lines for TLS and the console enabled, but without a secret."""
    text = (DEPLOY / "systemd/woodpecker.env").read_text()
    env = dict(re.findall(r"^#(WOODPECKER_(?:TLS|STREAMING)_\w+)=(.*)", text, re.MULTILINE))
    return [_with_console(launch, env) for launch in unit()]


def container_steps():
    """Return the last use of each instruction in the Containerfile, and its pip requirement."""
    text = (DEPLOY / "container/Containerfile").read_text().replace("\\\n", " ")
    steps = dict(re.findall(r"^([A-Z]+) (.*)", text, re.MULTILINE))
    return steps, re.search(r"pip install (.*)", text)[1]


def container():
    steps, _ = container_steps()
    assert json.loads(steps["ENTRYPOINT"]) == ["tini", "-s", "--", "woodpecker"]
    assert {"9092", "7400"} <= set(steps["EXPOSE"].split())
    return [Launch(json.loads(steps["CMD"]), {}, ["localhost"], [9092], [(7400, "/metrics")])]


def container_with_console():
    text = (DEPLOY / "container/Containerfile").read_text()
    env = dict(re.findall(r" -e (\w+)=(\S+)", text))
    return [_with_console(launch, env) for launch in container()]


def compose_services(name):
    text = (DEPLOY / "container" / name).read_text()
    return yaml.safe_load(re.sub(r"\$\{\w+:-([^}]*)\}", r"\1", text))["services"]


def compose():
    services = compose_services("compose.yaml")
    (scraped,) = yaml.safe_load((DEPLOY / "container/targets.yaml").read_text())
    launches = []
    for name, _, http_port in (target.partition(":") for target in scraped["targets"]):
        service = services[name]
        ((host, published, port),) = (one.split(":") for one in service["ports"])
        assert published == port
        health = re.search(r":(\d+)(/\w+)", service["healthcheck"]["test"][-1])
        probes = [(int(health[1]), health[2]), (int(http_port), "/metrics")]
        args, env = service["command"], service["environment"]
        launches.append(Launch(args, env, [name, host], [9092, int(port)], probes))
    return launches


def compose_with_console():
    services, launches = compose_services("compose.console.yaml"), []
    for launch in compose():
        added = services[launch.hosts[0]]
        launch.health_check = added["healthcheck"]["test"][-1]
        launches.append(_with_console(launch, added["environment"]))
    return launches


def kubernetes_objects():
    objects = yaml.safe_load_all((DEPLOY / "kubernetes/woodpecker.yaml").read_text())
    return {one["kind"]: one for one in objects if one["metadata"]["name"] == "woodpecker"}


def kubernetes():
    kinds = kubernetes_objects()
    text = (DEPLOY / "kubernetes/woodpecker.yaml").read_text()
    text = text.replace("$(openssl rand -hex 32)", secrets.token_hex(32))
    secret = re.findall(r"--from-literal=(\w+)=(\S+)", text)
    served = {port["name"]: port["port"] for port in kinds["Service"]["spec"]["ports"]}
    balancers = list(yaml.safe_load_all((DEPLOY / "kubernetes/outside.yaml").read_text()))
    assert len(balancers) == kinds["StatefulSet"]["spec"]["replicas"]
    launches = []
    for number, balancer in enumerate(balancers):
        kafka_ports = [served["kafka"], balancer["spec"]["ports"][0]["port"]]
        launches.append(pod_launch(kinds["StatefulSet"], number, secret, kafka_ports))
        assert list(balancer["spec"]["selector"].values()) == [launches[-1].env["POD_NAME"]]
    return launches


def pod_launch(stateful_set, number, secret, kafka_ports):
    """Return what Kubernetes would run in one pod of a StatefulSet."""
    template, pod = stateful_set["spec"]["template"], f"{stateful_set['metadata']['name']}-{number}"
    (member,) = template["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in member["ports"]}
    checks = [
        member[name]["httpGet"] for name in ("startupProbe", "readinessProbe", "livenessProbe")
    ]
    probes = [(ports[check["port"]], check["path"]) for check in checks]
    probes.append((int(template["metadata"]["annotations"]["prometheus.io/port"]), "/metrics"))
    fields = {"metadata.name": pod, "metadata.namespace": "default"}
    fields["metadata.labels['topology.kubernetes.io/zone']"] = f"zone-{number}"
    env = dict(secret)
    for one in member["env"]:
        env[one["name"]] = one.get("value") or fields[one["valueFrom"]["fieldRef"]["fieldPath"]]
    # Without Kubernetes there is no Service to ask.
    del env["ROLLOUT_READY_MEMBERS"]
    args = [_expand(word, r"\$\((\w+)\)", env) for word in member["args"]]
    domains = f"{stateful_set['spec']['serviceName']}.default.svc", env["OUTSIDE_DOMAIN"]
    schemes = {check.get("scheme", "HTTP").lower() for check in checks}
    (scheme,) = schemes | {template["metadata"]["annotations"].get("prometheus.io/scheme", "http")}
    return Launch(args, env, [f"{pod}.{domain}" for domain in domains], kafka_ports, probes, scheme)
