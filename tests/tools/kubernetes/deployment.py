"""One namespace, as its operator and a client see it."""

import json
import os
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from container import write_launcher
from control_plane import TIMEOUT_SECONDS, ControlPlane, Json, eventually
from kubelet import Kubelet

HERE = Path(__file__).resolve().parent
SERVICE = HERE.parents[2] / "service"
# The image in the manifest, and another with the same program.
IMAGE, NEXT_IMAGE = "registry.example.com/lease:1", "lease:next"
# The nodes share one busy machine. Frequent snapshots make a new node catch up from one.
FLAGS = [
    "--election-timeout-ms=1000",
    "--disk-reserve-bytes=0",
    "--log-segment-bytes=65536",
    "--snapshot-after=10",
    "--log-keep-entries=2",
]
POD_SECURITY = "pod-security.kubernetes.io/enforce"
WRITE_INTERVAL_SECONDS = 0.5
# Several periods of the readiness probe.
OBSERVE_SECONDS = 8


def procedure(heading: str) -> str:
    """The commands under a heading of service/deploy/README.md."""
    page = (SERVICE / "deploy/README.md").read_text()
    sections = re.split(r"^#+ (.*)\n", page, flags=re.MULTILINE)
    (commands,) = re.findall(r"```sh\n(.*?)```", sections[sections.index(heading) + 1], flags=re.DOTALL)
    return str(commands)


def address(pod: int) -> str:
    return f"lease-{pod}.lease:7000"


class Deployment:
    def __init__(self, api: ControlPlane, namespace: str, directory: Path) -> None:
        lease = Path(os.environ["LEASE"])
        self.directory = directory / "operator"
        shutil.copytree(SERVICE / "deploy", self.directory)
        (self.directory / "bin").mkdir()
        (self.directory / "bin/lease").symlink_to(lease)
        subprocess.run([lease, "certs", self.directory / "certs"], check=True, capture_output=True)
        self.use_manifest((SERVICE / "deploy/kubernetes.yaml").read_text())

        labels = {POD_SECURITY: "restricted"}
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}})
        images = {IMAGE: lease, NEXT_IMAGE: lease}
        self.kubelet = Kubelet(api, namespace, directory, images)
        self._env = os.environ | {
            "PATH": f"{HERE / 'bin'}:{self.directory / 'bin'}:{os.environ['PATH']}",
            "KUBECTL": str(shutil.which("kubectl")),
            "KUBECONFIG": str(api.kubeconfig(namespace)),
            "KUBECACHEDIR": str(directory / "cache"),
            "LAUNCHERS": str(self.kubelet.launchers),
        }
        client = {
            "LEASE_ENDPOINTS": ",".join(address(pod) for pod in range(3)),
            "LEASE_TIMEOUT": "60",
            "LEASE_TLS_CA": "/certs/ca.pem",
            "LEASE_TLS_CERT": "/certs/client.pem",
            "LEASE_TLS_KEY": "/certs/client-key.pem",
        }
        mounts = {"/certs": self.directory / "certs", "/etc/hosts": self.kubelet.hosts}
        self._client = write_launcher(directory / "client", lease, mounts, client)

    def enforce_pod_security(self, level: str) -> None:
        self.kubelet.api.call("PATCH", self.kubelet.path, {"metadata": {"labels": {POD_SECURITY: level}}})

    def use_manifest(self, text: str) -> None:
        (self.directory / "kubernetes.yaml").write_text(text)
        metrics = "- --metrics=0.0.0.0:9000"
        self.edit_manifest(metrics, "\n            - ".join([metrics, *FLAGS]))

    def edit_manifest(self, old: str, new: str) -> None:
        file = self.directory / "kubernetes.yaml"
        assert old in file.read_text(), old
        file.write_text(file.read_text().replace(old, new))

    def try_shell(self, commands: str) -> subprocess.CompletedProcess[str]:
        shell = ["timeout", str(2 * TIMEOUT_SECONDS), "sh", "-exc", commands]
        return subprocess.run(shell, cwd=self.directory, env=self._env, capture_output=True, text=True)

    def shell(self, commands: str) -> str:
        return output(self.try_shell(commands))

    def follow(self, *headings: str) -> None:
        for heading in headings:
            self.shell(procedure(heading))

    def evict(self, pod: int) -> bool:
        """Whether the budget admits the eviction."""
        body = json.dumps(
            {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"lease-{pod}"}}
        )
        path = f"{self.kubelet.path}/pods/lease-{pod}/eviction"
        result = self.try_shell(f"echo '{body}' | kubectl create --raw {path} -f -")
        assert result.returncode == 0 or "disruption budget" in result.stderr, result.stderr
        return result.returncode == 0

    def pods(self) -> dict[str, Json]:
        return {pod["metadata"]["name"]: pod for pod in self.kubelet.get("pods")["items"]}

    def pin(self) -> str:
        return str(self.kubelet.get("configmaps/lease")["data"]["LEASE_REQUIRE_CLUSTER_ID"])

    def images(self) -> list[str]:
        return sorted(pod["spec"]["containers"][0]["image"] for pod in self.pods().values())

    def ready(self) -> set[str]:
        return {
            name
            for name, pod in self.pods().items()
            if "deletionTimestamp" not in pod["metadata"]
            and any(
                c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", [])
            )
        }

    def wait_ready(self, pods: Iterable[int]) -> None:
        """Waits until exactly these pods are ready, and the budget has counted them."""
        names = {f"lease-{pod}" for pod in pods}
        budget = f"{self.kubelet.path.replace('/api/', '/apis/policy/')}/poddisruptionbudgets/lease"

        def is_counted() -> bool:
            return bool(self.kubelet.api.call("GET", budget)["status"]["currentHealthy"] == len(names))

        eventually(f"the ready pods are {sorted(names)}", lambda: self.ready() == names and is_counted())

    def assert_none_becomes_ready(self) -> None:
        def all_run() -> bool:
            names = self.pods().keys() - self.kubelet.down
            return bool(names) and all((self.kubelet.launchers / name).exists() for name in names)

        eventually("the pods run", all_run)
        deadline = time.monotonic() + OBSERVE_SECONDS
        while time.monotonic() < deadline:
            assert not self.ready(), self.ready()
            time.sleep(0.2)

    @contextmanager
    def machines_down(self, pods: Iterable[int]) -> Iterator[None]:
        """Kills the processes of these pods, and starts none until the block ends."""
        names = {f"lease-{pod}" for pod in pods}
        self.kubelet.down |= names
        eventually("they are killed", lambda: not any((self.kubelet.launchers / n).exists() for n in names))
        eventually("they are not ready", lambda: not names & self.ready())
        yield
        self.kubelet.down -= names

    def destroy_machines(self, pods: Sequence[int]) -> None:
        """Kills the processes of these pods, and loses their machines and volumes for good."""
        with self.machines_down(pods):
            for pod in pods:
                for path in (f"pods/lease-{pod}", f"persistentvolumeclaims/data-lease-{pod}"):
                    self.kubelet.destroyed.add(self.kubelet.get(path)["metadata"]["uid"])

    def delete_pods(self, pods: Iterable[int]) -> None:
        """Forces the deletion if their machines are down."""
        names = [f"lease-{pod}" for pod in pods]

        def uids() -> set[str]:
            return {pod["metadata"]["uid"] for name, pod in self.pods().items() if name in names}

        old = uids()
        is_down = set(names) <= self.kubelet.down
        self.shell(f"kubectl delete pod {' '.join(names)} --force={is_down} --wait=false")
        eventually("the pods are deleted", lambda: not old & uids())

    def lose_volumes(self, pods: Sequence[int]) -> None:
        for pod in pods:
            self.shell(f"kubectl delete pvc data-lease-{pod} --wait=false")
        self.delete_pods(pods)

    def client(self, *args: str) -> Json:
        command = ["sh", str(self._client), "lease", *args]
        response: Json = json.loads(output(subprocess.run(command, capture_output=True, text=True)))
        return response

    def grant(self, name: str) -> Json:
        """Acquires a free lease for longer than any test runs."""
        command = {"Acquire": {"name": name, "holder": "holder", "seconds": 3600}}
        lease = self.client("write", json.dumps(command))
        assert lease["holder"] == "holder", lease
        return lease

    def query(self, name: str) -> Json | None:
        return self.client("query", json.dumps(name))

    @contextmanager
    def writes(self) -> Iterator[None]:
        """Acquires leases during the block. Each must succeed with a higher token, and none may be lost."""
        grants, done = [self.grant("0")], threading.Event()

        def write() -> None:
            while not done.wait(WRITE_INTERVAL_SECONDS):
                grants.append(self.grant(str(len(grants))))

        with ThreadPoolExecutor() as threads:
            writer = threads.submit(write)
            try:
                yield
            finally:
                done.set()
            writer.result()
        tokens = [tuple(lease["token"]) for lease in grants]
        assert len(tokens) > 1 and tokens == sorted(set(tokens)), tokens
        for name, lease in enumerate(grants):
            assert self.query(str(name)) == lease, f"the write {name} is lost"

    def voters(self, count: int) -> list[int]:
        """The ids of the first `count` pods, which must be the members, all vote, and have equal states."""
        listed = self.client("member", "list", "--json")
        ids = {member["address"]: member["id"] for member in listed["members"] if member["kind"] == "voter"}
        assert len(ids) == len(listed["members"]) == count and not listed["joint"], listed
        compared = json.loads(self.shell("kubectl exec lease-0 -- lease compare --json"))
        assert compared["equal"] and len(compared["replicas"]) == count, compared
        return [ids[address(pod)] for pod in range(count)]


def output(result: subprocess.CompletedProcess[str]) -> str:
    assert result.returncode == 0, (
        f"{result.args} exited with {result.returncode}:\n{result.stdout}{result.stderr}"
    )
    return result.stdout
