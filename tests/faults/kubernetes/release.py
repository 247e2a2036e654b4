"""The Helm release ``woodpecker``, which is installed and changed by the guide's own commands."""

import re
import secrets
import shlex
import shutil

from tests.docs.pages import ROOT, blocks
from tests.kit.rig.load import Load
from tests.kit.rig.plan import QUICK_KAFKA

GUIDE, CHART = "docs/guides/kubernetes.md", "deploy/helm/woodpecker"
# By default, each pod of a rollout waits until clients have forgotten its old address.
HURRIED = "--set settleSeconds=1"
NEW_CERTIFICATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"


class Release:
    """A scenario may change the attributes between commands.

    Attributes:
        chart, image, store: these replace the guide's examples.
        options: added to each ``helm install`` and ``helm upgrade``.
        variables: added to the guide's Secret, as the shell's words.
        service: the one through which clients find the members.
    """

    def __init__(self, namespace, options=HURRIED):
        self.namespace, self.run, self.options = namespace, namespace.run, options
        self.chart, self.image = ROOT / CHART, namespace.cluster.image
        self.store = f"{namespace.store}/cluster"
        self.variables = {name: f'"${name}"' for name in namespace.cluster.variables}
        self.service, self.key, self.has_tls = "woodpecker-bootstrap", "", False

    async def shell(self, script, *, fails=False):
        """Run commands that are written with the guide's examples."""
        more = "".join(f" --from-literal={name}={word}" for name, word in self.variables.items())
        for example, actual in {
            CHART: f"{shlex.quote(str(self.chart))} {self.options}",
            "registry.example.com/woodpecker:VERSION": self.image,
            "s3://bucket/cluster": f"{self.store}{more}",
        }.items():
            script = script.replace(example, actual)
        return await self.namespace.shell(script, fails=fails)

    async def follow(self, section, block=0):
        """Run a block of commands from a section of the guide."""
        return await self.shell(blocks(GUIDE, "", section=section)[block])

    async def use_bucket(self, server, endpoint):
        """Start an S3 server, which replaces the cluster's. The pods reach it at ``endpoint``."""
        stack = self.run.stack
        stack.callback(shutil.rmtree, server.data_dir, ignore_errors=True)
        stack.push_async_callback(server.kill)
        # The members need their bucket to stop in good order, so they end first.
        stack.push_async_callback(self.namespace.close)
        await server.start()
        self.store = "s3://bucket/private"
        self.variables = {**server.credentials, "AWS_ENDPOINT_URL": endpoint}

    async def install(self, mode=""):
        self.run.say(f"installing {self.image} in {self.namespace.name}")
        [self.key] = re.findall(r"^shop:\S+$", await self.follow("Install"), re.MULTILINE)
        if mode:
            # It asks first if the nodes share a kernel.
            await self.command(f"cluster mode {mode} --yes")
        return self

    async def command(self, line, pod="woodpecker-0"):
        return await self.shell(f"kubectl exec {pod} -- woodpecker {line}")

    async def wait_ready(self, count=3):
        """Wait until exactly this many pods exist and are ready, and return them."""

        async def are_ready():
            pods = await self.namespace.pods()
            return [pod.is_ready for pod in pods.values()] == [True] * count

        await self.run.until(are_ready, f"{count} pods are ready")
        return await self.namespace.pods()

    async def write_certificate(self, folder=".", names=""):
        """Write ca.crt, tls.crt and tls.key of a new authority, by default for the guide's names."""
        domain = f"{self.namespace.name}.svc"
        listed = ["woodpecker", f"*.woodpecker.{domain}", self.service, f"{self.service}.{domain}"]
        names = names or ",".join(f"DNS:{name}" for name in listed)
        await self.shell(f"""
            mkdir -p {folder} && cd {folder}
            {NEW_CERTIFICATE} -subj /CN={secrets.token_hex(4)} -keyout ca.key -out ca.crt \\
                -addext keyUsage=critical,keyCertSign
            {NEW_CERTIFICATE} -subj /CN=member -CA ca.crt -CAkey ca.key -keyout tls.key \\
                -out tls.crt -addext basicConstraints=CA:FALSE -addext 'subjectAltName={names}'
        """)

    def access(self, kafka=QUICK_KAFKA):
        """Return the fields of ``Plan`` with which clients log in."""
        user, password = self.key.split(":", 1)
        kafka = kafka | {"sasl.username": user, "sasl.password": password}
        kafka |= {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512"}
        native = {"key": self.key}
        if self.has_tls:
            files = {"tls_ca": "ca.crt", "tls_cert": "tls.crt", "tls_key": "tls.key"}
            native |= {name: str(self.namespace.directory / file) for name, file in files.items()}
            kafka |= {"security.protocol": "SASL_SSL", "ssl.ca.location": native["tls_ca"]}
        return {"kafka": kafka, "native": native}

    async def load(self, kafka=QUICK_KAFKA, **options):
        """Start clients, which connect as those of another namespace would."""
        host, options = f"{self.service}.{self.namespace.name}.svc", self.access(kafka) | options
        return await Load(self.run, [f"{host}:9092"], [f"{host}:7300"], **options).start()
