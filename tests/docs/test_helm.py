"""Helm accepts the chart, and the command line that it renders serves Kafka clients."""

import re
import shutil
import socket
import subprocess
from pathlib import Path

import pytest
import yaml
from tests.docs.deploy_files import pod_launch
from tests.docs.kafka_client import produce_and_consume
from tests.docs.manifests import CHART, MANIFESTS, generated, helm
from tests.docs.test_deploy import WOODPECKER, address_of, check_serves_kafka, responds
from tests.docs.test_deploy_running import need, private_network, wait_for
from tests.kit.servers.certificates import make_certificates
from tests.processes import clean_env, running

from woodpecker.config import SETTINGS
from woodpecker.streaming.auth import issuer, issuer_settings

pytestmark = pytest.mark.integration

TRIAL = "members=1,separateMachines=false,zones.spread=false"
SCALING = "autoscaling.enabled=true"
PROXIED = "console.enabled=true,console.behindTlsProxy=true"
OUTSIDE = "outside.domain=example.com,outside.trustedNetwork=true"
EVERYTHING = (
    "members=5,existingSecret=store,tls.existingSecret=certificate,zones.only={east},"
    "outside.domain=example.com,outside.annotations.scheme=internal,extraArgs={--linger-ms=5},"
    "serviceAccountName=bucket,storageClassName=fast,imagePullSecrets[0].name=registry,"
    "tls.http=true,console.enabled=true,console.hosts={ops.example.com},console.write=true,"
    "serviceMonitor.enabled=true,serviceMonitor.labels.release=metrics"
)


def rendered(values, *options):
    objects = list(yaml.safe_load_all(helm("template", "events", "--set", values, *options)))
    (members,) = (one for one in objects if one["kind"] == "StatefulSet")
    return objects, members, members["spec"]["template"]["spec"]


@pytest.mark.parametrize("values", ["members=3", TRIAL, SCALING, EVERYTHING])
def test_helm_finds_no_problem(values):
    assert "0 chart(s) failed" in helm("lint", "--strict", "--set", values)


@pytest.mark.parametrize("path", MANIFESTS, ids=lambda path: path.name)
def test_the_plain_manifests_are_current(path):
    assert path.read_text() == generated(path), "run `make manifests`"


def test_the_values_of_an_older_chart_give_fixed_members():
    assert rendered("autoscaling=null") == rendered("members=3")


@pytest.mark.slow
def test_an_autoscaler_owns_the_number_of_members_which_serve_without_volumes(tmp_path):
    sizes = "members=null,autoscaling.minMembers=1,autoscaling.maxMembers=5"
    objects, members, pod = rendered(f"{SCALING},{sizes},{OUTSIDE}")
    (scaler,) = (one["spec"] for one in objects if one["kind"] == "HorizontalPodAutoscaler")
    assert (scaler["minReplicas"], scaler["maxReplicas"]) == (1, 5)
    assert scaler["scaleTargetRef"]["name"] == members["metadata"]["name"]
    assert not {"replicas", "volumeClaimTemplates"} & members["spec"].keys()
    assert sum(one.get("spec", {}).get("type") == "LoadBalancer" for one in objects) == 5
    (container,) = pod["containers"]
    assert [one["name"] for one in container["volumeMounts"]] == ["tmp", "secret"]
    assert "--expected-nodes=1" in container["args"]
    assert not any(word.startswith("--dir") for word in container["args"])
    launch = pod_launch(members, 0, {"WOODPECKER_SECRET": "0123456789abcdef" * 4}, [9092])
    check_serves_kafka([launch], tmp_path, clean_env(WOODPECKER_STORE=str(tmp_path / "store")))


@pytest.mark.parametrize("most", [2, 100])
def test_one_slowed_channel_makes_the_autoscaler_add_the_last_member(most):
    objects, _, _ = rendered(f"{SCALING},autoscaling.whenSlowed=true,autoscaling.maxMembers={most}")
    (scaler,) = (one["spec"] for one in objects if one["kind"] == "HorizontalPodAutoscaler")
    _, slowed = scaler["metrics"]
    target = int(slowed["pods"]["target"]["averageValue"].removesuffix("m")) / 1000
    # Kubernetes ignores a value within a tenth of its target.
    assert 1 / (most - 1) > 1.1 * target > 0


def test_the_autoscaler_can_follow_the_sessions_of_producers():
    objects, _, _ = rendered(f"{SCALING},autoscaling.sessionsPerMember=2000000")
    (scaler,) = (one["spec"] for one in objects if one["kind"] == "HorizontalPodAutoscaler")
    _, sessions = scaler["metrics"]
    assert sessions["pods"]["metric"]["name"] == "woodpecker_kafka_producer_sessions"
    assert sessions["pods"]["target"]["averageValue"] == "2000000"


def test_an_unknown_value_is_refused_by_name():
    with pytest.raises(ValueError, match="enabled"):
        rendered("tls.enabled=true")


def test_pods_take_labels_annotations_tolerations_and_a_node_selector(tmp_path):
    values = {
        "podLabels": {"azure.workload.identity/use": "true"},
        "podAnnotations": {"team": "logs", "prometheus.io/scrape": "false"},
        "tolerations": [{"key": "dedicated", "operator": "Exists", "effect": "NoSchedule"}],
        "nodeSelector": {"pool": "storage"},
    }
    (file := tmp_path / "values.yaml").write_text(yaml.safe_dump(values))
    _, members, pod = rendered("members=3", "--values", file)
    metadata = members["spec"]["template"]["metadata"]
    assert metadata["labels"] == {"app": "events"} | values["podLabels"]
    assert metadata["annotations"] == {"prometheus.io/port": "7400"} | values["podAnnotations"]
    assert members["spec"]["selector"] == {"matchLabels": {"app": "events"}}
    assert (pod["tolerations"], pod["nodeSelector"]) == (values["tolerations"], {"pool": "storage"})


@pytest.mark.parametrize(
    ("values", "said"),
    [("podLabels.app=other", "podLabels cannot set app"), ("podLabels.use=true", "podLabels/use")],
)
def test_a_label_that_kubernetes_could_not_use_is_refused(values, said):
    with pytest.raises(ValueError, match=said):
        rendered(values)


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ("oauth.userClaim=azp", "oauth.userClaim needs both"),
        ("oauth.issuer=https://127.0.0.1:1,oauth.audiences={a}", "only over TLS"),
        ("tls.http=true", "tls.http needs a certificate"),
        ("enabled=false", "only in a parent chart"),
        ("members=null", "members is missing"),
        (f"{SCALING},autoscaling.minMembers=9", "above autoscaling.maxMembers"),
        (f"{SCALING},extraArgs={{--dir=/tmp}}", "cannot have --dir"),
        (f"{SCALING},resources.limits.cpu=4", "set resources.requests.cpu"),
        ("console.enabled=true", "unencrypted"),
        ("outside.domain=example.com", "unencrypted"),
        ("console.enabled=true,tls.existingSecret=certificate", "unencrypted"),
        ("console.write=true", "console.write needs console.enabled"),
        ("console.hosts={https://ops.example.com}", "does not match pattern"),
        ("serviceMonitor.labels.release=metrics", "needs serviceMonitor.enabled"),
        ("extraArgs={--http-tls=on}", "use tls.http"),
        # On loopback, a member would ask for no login.
        (f"{PROXIED},extraArgs={{--http=127.0.0.1:7400}}", "extraArgs cannot have --http="),
    ],
)
def test_an_unsafe_or_ineffective_combination_is_refused(values, said):
    with pytest.raises(ValueError, match=f"(?i){said}"):
        rendered(values)


def test_the_values_for_oauth_become_the_members_settings(tmp_path):
    _, _, pod = rendered(
        "tls.existingSecret=certificate,oauth.issuer=login,oauth.audiences={a,b},"
        "oauth.userClaim=azp,oauth.jwksUrl=https://127.0.0.1:1/keys,oauth.caConfigMap=authority,"
        "oauth.groupsClaim=roles,oauth.audienceClaim=client_id,"
        "oauth.issuers.pods.issuer=https://127.0.0.1:2,oauth.issuers.pods.audience={c}"
    )
    (container,) = pod["containers"]
    (volume,) = (one for one in pod["volumes"] if one.get("configMap") == {"name": "authority"})
    (mount,) = (one for one in container["volumeMounts"] if one["name"] == volume["name"])
    ca = shutil.copy(make_certificates(tmp_path / "made").ca_file, tmp_path / "ca.crt")
    env = {
        one["name"]: one.get("value", "").replace(mount["mountPath"], str(tmp_path))
        for one in container["env"]
    }
    found, pods = issuer_settings.configured(
        lambda name: env.get(SETTINGS[f"streaming.{name}"].variable)
    )
    assert found == issuer.IssuerSettings(
        name="login",
        audiences=("a", "b"),
        audience_claim="client_id",
        user_claim="azp",
        groups_claim="roles",
        jwks_url="https://127.0.0.1:1/keys",
        ca=str(ca),
    )
    assert pods == issuer.IssuerSettings(label="pods", name="https://127.0.0.1:2", audiences=("c",))


def test_a_certificate_alone_leaves_the_http_port_as_it_was():
    _, _, pod = rendered("tls.existingSecret=certificate")
    assert not re.search("https|http-tls|console", str(pod), re.IGNORECASE)


def test_the_console_has_a_service_that_keeps_a_client_on_one_member():
    objects, _, pod = rendered(PROXIED)
    (service,) = (one for one in objects if one["metadata"]["name"] == "events-console")
    assert service["spec"]["sessionAffinity"] == "ClientIP"
    assert service["spec"]["ports"] == [{"name": "http", "port": 7400}]
    wanted = ["--console-hosts=events-console.default.svc", "--console=read"]
    assert pod["containers"][0]["args"][-2:] == wanted


def test_the_service_monitor_scrapes_each_member_once_and_verifies_it():
    objects, _, _ = rendered(EVERYTHING)
    (monitor,) = (one for one in objects if one["kind"] == "ServiceMonitor")
    assert monitor["metadata"]["labels"] == {"release": "metrics"}
    (endpoint,) = monitor["spec"]["endpoints"]
    selected = monitor["spec"]["selector"]["matchLabels"]
    (service,) = (one for one in objects if one["metadata"].get("labels") == selected)
    assert {"name": endpoint["port"], "port": 7400} in service["spec"]["ports"]
    assert endpoint["scheme"] == "https"
    authority = {"secret": {"name": "certificate", "key": "ca.crt"}}
    assert endpoint["tlsConfig"] == {"serverName": "events", "ca": authority}
    assert endpoint["relabelings"][0]["replacement"].startswith("woodpecker")


def test_a_trial_fits_on_one_machine_and_has_no_secret_or_load_balancer():
    objects, _, pod = rendered(TRIAL)
    assert sorted(one["kind"] for one in objects) == [
        "ConfigMap",
        "PodDisruptionBudget",
        "Service",
        "Service",
        "StatefulSet",
    ]
    assert not {"affinity", "topologySpreadConstraints"} & pod.keys()
    assert "outside" not in str(pod).lower()


@pytest.mark.slow
def test_a_member_with_every_value_set_serves_kafka_and_the_console_over_tls(tmp_path):
    objects, members, pod = rendered(EVERYTHING)
    assert sum(one.get("spec", {}).get("type") == "LoadBalancer" for one in objects) == 5
    (container,) = pod["containers"]
    assert container["envFrom"][-1] == {"secretRef": {"name": "store"}}
    (volume,) = (one for one in pod["volumes"] if one["name"] == "tls")
    assert volume["secret"]["secretName"] == "certificate"
    (mount,) = (one for one in container["volumeMounts"] if one["name"] == volume["name"])
    files = make_certificates(tmp_path, addresses=(address_of(0),))
    for name, path in {
        "ca.crt": files.ca_file,
        "tls.crt": files.server_certificate_file,
        "tls.key": files.server_key_file,
    }.items():
        shutil.copy(path, tmp_path / name)
    launch = pod_launch(members, 0, {"WOODPECKER_SECRET": "0123456789abcdef" * 4}, [9092, 9094])
    assert launch.env["WOODPECKER_ZONE"] == "east"
    assert launch.scheme == "https"
    launch.console = "ops.example.com"
    launch.env = {k: v.replace(mount["mountPath"], str(tmp_path)) for k, v in launch.env.items()}
    check_serves_kafka([launch], tmp_path, clean_env(WOODPECKER_STORE=str(tmp_path / "store")))


def released_chart(commit, directory):
    archive = subprocess.check_output(["git", "archive", commit, "."], cwd=CHART)
    directory.mkdir()
    subprocess.run(["tar", "-x"], input=archive, cwd=directory, check=True)
    return directory


def variables_of(chart, secret):
    """Return a pod's variables. Later sources override earlier ones, and its own override all."""
    objects = list(yaml.safe_load_all(helm("template", "events", chart=chart)))
    maps = {one["metadata"]["name"]: one["data"] for one in objects if one["kind"] == "ConfigMap"}
    (members,) = (one for one in objects if one["kind"] == "StatefulSet")
    (container,), found = members["spec"]["template"]["spec"]["containers"], {}
    for source in container["envFrom"]:
        found |= secret if "secretRef" in source else maps[source["configMapRef"]["name"]]
    return found | {one["name"]: one.get("value") for one in container["env"]}


@pytest.mark.parametrize(
    ("commit", "secret", "file"),
    [
        ("06ecce13", {"WOODPECKER_SECRET_FILE": "/injected"}, "/injected"),
        ("c91a35ef", {"WOODPECKER_SECRET": "a"}, "/etc/woodpecker/secret/secret"),
    ],
)
def test_a_pod_finds_its_secret_as_with_a_released_chart(commit, secret, file, tmp_path):
    for chart in released_chart(commit, tmp_path / "old"), CHART:
        assert variables_of(chart, secret)["WOODPECKER_SECRET_FILE"] == file


@pytest.mark.parametrize(
    "commit", ["e1953cc0", "06ecce13", "c91a35ef", "b1a14c03", "a67b9443", "5465d469"]
)
def test_a_released_chart_upgrades_with_its_own_values_and_keeps_what_is_fixed(commit, tmp_path):
    old = released_chart(commit, tmp_path / "old")
    # With --reuse-values, the old defaults replace the new ones.
    shutil.copy(old / "values.yaml", new := shutil.copytree(CHART, tmp_path / "new"))
    before, reused, after = (
        {
            (one["kind"], one["metadata"]["name"]): one.get("spec")
            for one in yaml.safe_load_all(helm("template", "events", "--set=image=a", chart=chart))
        }
        for chart in (old, new, CHART)
    )
    assert reused == after
    was, now = (
        one["StatefulSet", "events"].pop("template")["spec"]["containers"][0]
        for one in (before, after)
    )
    assert before == {name: after[name] for name in before}
    assert set(now["args"]) == {*was["args"], "--host=0.0.0.0"}
    assert all(was[key] == now[key] for key in ("resources", "securityContext"))
    # The first source holds the defaults, which came with 0.5.0.
    lacks_defaults = commit in ("e1953cc0", "06ecce13", "c91a35ef")
    assert was["envFrom"] == (now["envFrom"][1:] if lacks_defaults else now["envFrom"])
    # A pinned older image would refuse a setting that it does not know.
    added = variables_of(CHART, {}).keys() - variables_of(old, {}).keys()
    assert {name for name in added if name.startswith("WOODPECKER_")} <= {"WOODPECKER_SECRET_FILE"}


def test_a_companys_policies_can_be_met():
    _, _, pod = rendered(
        "resources.limits.cpu=500m,resources.limits.memory=1Gi,assignedUserId=true,"
        "podSecurityContext.runAsGroup=0,securityContext.readOnlyRootFilesystem=false,"
        "extraEnv[0].name=A,extraVolumes[0].name=a,extraVolumeMounts[0].name=a,mountSecret=false"
    )
    (container,) = pod["containers"]
    sizes = {"cpu": "500m", "memory": "1Gi"}
    assert container["resources"] == {"requests": sizes, "limits": sizes}
    assert pod["securityContext"].keys() == {"runAsNonRoot", "runAsGroup", "seccompProfile"}
    assert container["securityContext"]["readOnlyRootFilesystem"] is False
    assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}
    assert container["env"][-1] == {"name": "A"}
    for volumes in pod["volumes"], container["volumeMounts"]:
        assert {one["name"] for one in volumes} - {"journal"} == {"tmp", "a"}
    assert "SECRET_FILE" not in str(container) and len(container["envFrom"]) == 1


def test_ipv6_applies_to_every_port_and_service():
    objects, _, pod = rendered(f"{EVERYTHING},ipv6=true")
    assert "0.0.0.0" not in str(pod)
    assert "--host=::" in pod["containers"][0]["args"]
    policies = {one["spec"]["ipFamilyPolicy"] for one in objects if one["kind"] == "Service"}
    assert policies == {"PreferDualStack"}


def test_as_a_dependency_it_can_be_turned_off_and_leave_the_releases_name_to_its_parent(tmp_path):
    shutil.copytree(CHART, tmp_path / "charts/woodpecker")
    needs = [{"name": "woodpecker", "version": "*", "condition": "woodpecker.enabled"}]
    parent = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": needs}
    (tmp_path / "Chart.yaml").write_text(yaml.safe_dump(parent))
    values = f"{EVERYTHING},{SCALING},enabled=true,fullnameOverride=events".split(",")
    options = [f"--set=woodpecker.{value}" for value in values]
    text = helm("template", "shop", "--set=global.team=a", *options, chart=tmp_path)
    assert "serviceName: events" in text
    assert "shop" not in text
    assert not helm("template", "shop", "--set=woodpecker.enabled=false", chart=tmp_path).strip()


@pytest.mark.slow
@pytest.mark.parametrize("hosts", [["[::1]", "127.0.0.1"], ["127.0.0.1"]], ids=["both", "disabled"])
def test_with_ipv6_every_port_serves_the_families_that_the_pod_has(hosts, tmp_path):
    need("ip", "iproute2")
    launch = pod_launch(rendered(f"ipv6=true,{OUTSIDE}")[1], 0, {}, [])
    argv = [*WOODPECKER, *launch.args, f"--dir={tmp_path}/journal", f"--advertise={hosts[0]}"]
    argv.append("--allow-anonymous")
    env, log = clean_env(WOODPECKER_STORE=str(tmp_path / "store")), tmp_path / "log"
    with private_network():
        Path("/proc/sys/net/ipv6/conf/lo/disable_ipv6").write_text(str(int(len(hosts) == 1)))
        with running(argv, env=env, stdout=log, stderr=log):
            wait_for(lambda: responds(f"http://{hosts[0]}:7400/readyz"), log.read_text)
            for number, host in enumerate(hosts):
                for port in 7100, 7300, 7400, 9094:
                    socket.create_connection((host.strip("[]"), port)).close()
                produce_and_consume({"bootstrap.servers": f"{host}:9092"}, f"topic-{number}")
