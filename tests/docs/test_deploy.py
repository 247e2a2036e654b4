"""The command lines in deploy/ serve Kafka clients, and validators accept the files.

Only paths, hosts and the bucket are replaced. ``test_deploy_running.py`` runs the image and the unit.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from base64 import b64encode
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from urllib.request import Request

import pytest
import yaml
from tests.docs import deploy_files
from tests.docs.deploy_files import DEPLOY
from tests.docs.kafka_client import PATIENCE_S, produce_and_consume
from tests.docs.pages import ROOT
from tests.kit.servers.certificates import make_certificates
from tests.processes import clean_env, running

from woodpecker.base.host.direct_http import StatusError, open_directly
from woodpecker.base.host.programs import MADE
from woodpecker.base.security.credentials import Access
from woodpecker.base.security.tls import client_context

WOODPECKER = (sys.executable, "-m", "woodpecker")
FILES = (deploy_files.unit, deploy_files.container, deploy_files.compose, deploy_files.kubernetes)


def responds(url, tls=None):
    with suppress(OSError), open_directly(url, timeout_s=PATIENCE_S, tls=tls):
        return True
    return False


def copy_of_source(directory):
    skipped = (ROOT / ".dockerignore").read_text().replace("**/", "").split()
    return shutil.copytree(ROOT, directory, ignore=shutil.ignore_patterns(*skipped))


def address_of(number):
    """Each member has a loopback address of its own, so the file's ports can stay."""
    return f"127.{os.getpid() % 250 + 1}.9.{number + 1}"


@contextmanager
def started(launch, number, directory, env, program):
    def local(word):
        # A member takes this short spelling of its loopback address for an address that other
        # machines can reach, so it guards its console as it does on 0.0.0.0.
        network, third, fourth = address_of(number).rsplit(".", 2)
        word = word.replace("0.0.0.0:7400", f"{network}.{int(third) * 256 + int(fourth)}:7400")
        for host in (*launch.hosts, "0.0.0.0"):
            word = word.replace(host, address_of(number))
        return word.replace("/var/lib/woodpecker", str(directory / str(number)))

    env = {name: local(value) for name, value in launch.env.items()} | env
    argv, log = [*program, *map(local, launch.args)], directory / f"{number}.log"
    with running(argv, env=env, stdout=log, stderr=log, cwd=directory) as process:
        try:
            yield process, env
        finally:
            process.terminate()
            code = process.wait(60)
    assert code == 0, log.read_text()


def login(env, program):
    """Add a user as the file's comment says, and return the settings of their Kafka client."""
    add = [*program, "user", "add", "shop", "--read", "*", "--write", "*", "--manage", "*"]
    key = subprocess.run(add, env=env, capture_output=True, text=True, check=True).stdout
    transport = {"security.protocol": "SASL_PLAINTEXT"}
    if "WOODPECKER_TLS_CA" in env:
        transport = {"security.protocol": "SASL_SSL", "ssl.ca.location": env["WOODPECKER_TLS_CA"]}
    return transport | {
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "shop",
        "sasl.password": key.strip().rpartition(":")[2],
    }


def ask_console(launch, number, tls, credential=""):
    """Return the status and the text with which a member answers a request for its channels."""
    headers = (
        {"Authorization": f"Basic {b64encode(credential.encode()).decode()}"} if credential else {}
    )
    if launch.console:
        headers["Host"] = launch.console
    request = Request(f"{launch.scheme}://{address_of(number)}:7400/api/v1/channels", None, headers)
    try:
        with open_directly(request, timeout_s=PATIENCE_S, tls=tls) as reply:
            return reply.status, reply.read().decode()
    except StatusError as error:
        return error.code, error.body.decode()


def check_refuses_strangers(launch, number, tls, has_secret):
    status, text = ask_console(launch, number, tls)
    if not launch.console:
        assert (status, "the console is disabled" in text) == (403, True)
    elif has_secret:
        assert status == 401, text
    else:
        assert (status, "the service has no login" in text) == (403, True)


def check_serves_kafka(launches, directory, env, program=WOODPECKER):
    with ExitStack() as stack:
        members = [
            stack.enter_context(started(launch, number, directory, env, program))
            for number, launch in enumerate(launches)
        ]
        env, tls = members[0][1], None
        if launches[0].scheme == "https":
            tls = client_context(Access(tls_ca=Path(env["WOODPECKER_TLS_CA"])))
        has_secret = not {"WOODPECKER_SECRET", "WOODPECKER_SECRET_FILE"}.isdisjoint(env)
        until = time.monotonic() + PATIENCE_S
        for number, (process, _) in enumerate(members):
            launch = launches[number]
            for port, path in [(7400, "/readyz"), *launch.probes]:
                while not responds(f"{launch.scheme}://{address_of(number)}:{port}{path}", tls):
                    is_starting = process.poll() is None and time.monotonic() < until
                    assert is_starting, (directory / f"{number}.log").read_text()
                    time.sleep(0.1)
            if code := launch.health_check.replace("127.0.0.1", address_of(number)):
                subprocess.run([sys.executable, "-c", code], env={}, check=True, timeout=PATIENCE_S)
            check_refuses_strangers(launch, number, tls, has_secret)
        settings = login(env, program) if has_secret or launches[0].console else {}
        for port in launches[0].kafka_ports:
            bootstrap = {"bootstrap.servers": f"{address_of(0)}:{port}"}
            produce_and_consume(settings | bootstrap, f"through-{port}")
        if launches[0].console:
            status, text = ask_console(launches[0], 0, tls, f"shop:{settings['sasl.password']}")
            assert (status, "through-9092" in text) == (200, True), text
            assert ask_console(launches[0], 0, tls)[0] == 401


@pytest.mark.integration
@pytest.mark.parametrize(
    "read", [deploy_files.unit, pytest.param(deploy_files.container, marks=pytest.mark.slow)]
)
def test_one_member_serves_kafka(read, tmp_path):
    check_serves_kafka(read(), tmp_path, clean_env(WOODPECKER_STORE=str(tmp_path / "store")))


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("read", [deploy_files.compose, deploy_files.kubernetes])
def test_three_members_serve_kafka_inside_and_outside(read, tmp_path, seaweed):
    env = clean_env(WOODPECKER_STORE=seaweed.url(prefix=tmp_path.name), **seaweed.credentials)
    check_serves_kafka(read(), tmp_path, env)


def check_serves_console(launches, directory, env):
    """Put real files where the deployment expects its certificates and its secret."""
    files = make_certificates(directory, addresses=[address_of(number) for number in range(3)])
    (directory / "secret").write_text("0123456789abcdef" * 4)
    files.server_certificate_file.rename(directory / "member.pem")
    files.server_key_file.rename(directory / "member.key")
    for name, value in launches[0].env.items():
        if name.startswith(("WOODPECKER_TLS_", "WOODPECKER_SECRET_FILE")):
            env[name] = str(directory / Path(value).name)
    check_serves_kafka(launches, directory, env)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("read", "store"),
    # The image keeps its store in the volume, where its settings file lets commands find it.
    [(deploy_files.unit_with_console, "store"), (deploy_files.container_with_console, "0/store")],
)
def test_one_member_serves_the_console_over_tls_and_never_without_a_login(read, store, tmp_path):
    check_serves_console(read(), tmp_path, clean_env(WOODPECKER_STORE=str(tmp_path / store)))


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_compose_serves_the_console_over_tls(tmp_path, seaweed):
    env = clean_env(WOODPECKER_STORE=seaweed.url(prefix=tmp_path.name), **seaweed.credentials)
    check_serves_console(deploy_files.compose_with_console(), tmp_path, env)


def test_prometheus_settings_for_tls_differ_only_in_tls_and_compose_mounts_their_files():
    plain, secure = (
        yaml.safe_load((DEPLOY / "monitoring" / name).read_text())
        for name in ("prometheus.yaml", "prometheus-tls.yaml")
    )
    plain["scrape_configs"][0] |= {"scheme": "https", "tls_config": {"ca_file": "ca.pem"}}
    assert secure == plain
    service = deploy_files.compose_services("compose.console.yaml")["prometheus"]
    mounted = {volume.split(":")[1] for volume in service["volumes"]}
    assert mounted == {service["command"][0].partition("=")[2], "/etc/prometheus/ca.pem"}


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_containers_pip_line_installs_a_working_server(tmp_path):
    source = copy_of_source(tmp_path / "source")
    env = {name: value for name, value in clean_env().items() if name != "PYTHONPATH"}
    # The image has Python 3.15.
    python = os.environ.get("PYTHON", sys.executable)
    subprocess.run([python, "-m", "venv", tmp_path / "venv"], env=env, check=True)
    words = shlex.split(deploy_files.container_steps()[1].replace("/source", str(source)))
    subprocess.run([tmp_path / "venv/bin/pip", "install", "-q", *words], env=env, check=True)
    check_serves_kafka(deploy_files.container(), tmp_path, env, [tmp_path / "venv/bin/woodpecker"])


@pytest.mark.parametrize("read", FILES)
def test_every_open_kafka_port_has_a_listener_on_all_interfaces(read):
    for launch in read():
        words = " ".join([*launch.args, *launch.env.values()])
        assert [port for port in launch.kafka_ports if f"0.0.0.0:{port}" not in words] == []


def test_compose_restarts_every_service_pins_its_images_and_builds_no_name_twice():
    services = yaml.safe_load((DEPLOY / "container/compose.yaml").read_text())["services"].values()
    assert {service["restart"] for service in services} == {"unless-stopped"}
    assert all(("build" in service) != ("image" in service) for service in services)
    assert all(re.search(r":v?\d", service["image"]) for service in services if "image" in service)


def test_kubernetes_separates_the_members_and_tells_them_their_zones():
    template = deploy_files.kubernetes_objects()["StatefulSet"]["spec"]["template"]
    pod, members = template["spec"], {"matchLabels": template["metadata"]["labels"]}
    (apart,) = pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert apart == {"topologyKey": "kubernetes.io/hostname", "labelSelector": members}
    (spread,) = pod["topologySpreadConstraints"]
    assert spread["topologyKey"] == "topology.kubernetes.io/zone"
    assert (spread["whenUnsatisfiable"], spread["labelSelector"]) == ("DoNotSchedule", members)
    assert len({launch.env["WOODPECKER_ZONE"] for launch in deploy_files.kubernetes()}) == 3


def test_kubernetes_needs_a_secret_that_is_not_published_and_uses_a_loaded_image():
    kinds = deploy_files.kubernetes_objects()
    (member,) = kinds["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    assert "Secret" not in kinds
    assert member["envFrom"] == [
        {"configMapRef": {"name": "woodpecker-defaults"}},
        {"secretRef": {"name": "woodpecker"}},
    ]
    assert member["imagePullPolicy"] == "IfNotPresent"
    assert re.search(r":\d", member["image"])


def test_the_manuals_bucket_rules_keep_deleted_data_for_a_day_at_most():
    text = (ROOT / "docs/reference/stores.md").read_text()
    s3, gcs = map(json.loads, re.findall(r"```json\n(.*?)```", text, re.DOTALL))
    assert s3["Rules"][0]["NoncurrentVersionExpiration"] == {"NoncurrentDays": 1}
    assert gcs["rule"][0]["condition"] == {"daysSinceNoncurrentTime": 1}
    assert "--clear-soft-delete" in text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "command", "install"),
    [
        ("systemd/woodpecker.service", "systemd-analyze verify {}", "apt install systemd"),
        ("container/compose.yaml", "docker-compose -f {} config", "make servers"),
        (
            "container/compose.console.yaml",
            "docker-compose -f container/compose.yaml -f {} config",
            "make servers",
        ),
        *(
            (file, "kubernetes-validate --strict {}", "make servers")
            for file in ("kubernetes/woodpecker.yaml", "kubernetes/outside.yaml")
        ),
    ],
)
def test_validators_accept_it(file, command, install, tmp_path) -> None:
    argv = command.format(file).split()
    program = shutil.which(argv[0]) or shutil.which(MADE / argv[0])
    if program is None:
        pytest.skip(f"needs {argv[0]}: {install}")
    argv[0] = program
    copy = shutil.copytree(DEPLOY, tmp_path / "deploy")
    # systemd wants to see the program.
    text = (copy / file).read_text().replace("/opt/woodpecker/bin/woodpecker", sys.executable)
    (copy / file).write_text(text)
    done = subprocess.run(argv, cwd=copy, capture_output=True, text=True, check=False, timeout=60)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
