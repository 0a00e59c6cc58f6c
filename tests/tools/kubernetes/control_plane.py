"""A real Kubernetes control plane on loopback: etcd, the API server and the controller manager."""

import http.client
import json
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# Bounds a wait that only a bug exhausts.
TIMEOUT_SECONDS = 120
# `run` provides a network namespace, so these ports are free.
API_PORT, ETCD_PORT, ETCD_PEER_PORT = 31000, 31001, 31002
TOKEN = "test"


def eventually(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.2)


class ApiError(Exception):
    """The API server has rejected a request."""

    def __init__(self, status: int, body: bytes) -> None:
        super().__init__(f"{status}: {body.decode()}")
        self.status = status


class ControlPlane:
    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        self._directory, self._cleanup = directory, cleanup
        self._certificate, key = directory / "api.pem", directory / "api-key.pem"
        request = (
            "openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=api -addext subjectAltName=IP:127.0.0.1"
        )
        files = ["-out", str(self._certificate), "-keyout", str(key)]
        subprocess.run([*request.split(), *files], check=True, capture_output=True)
        tls = ssl.create_default_context(cafile=self._certificate)
        self._connection = http.client.HTTPSConnection("127.0.0.1", API_PORT, context=tls)
        self._lock = threading.Lock()
        (directory / "tokens").write_text(f"{TOKEN},admin,admin,system:masters\n")

        etcd = f"http://127.0.0.1:{ETCD_PORT}"
        self._start(
            "etcd",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls=http://127.0.0.1:{ETCD_PEER_PORT}",
        )
        self._start(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={API_PORT}",
            f"--tls-cert-file={self._certificate}",
            f"--tls-private-key-file={key}",
            "--token-auth-file=tokens",
            "--service-account-issuer=test",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            # The cache needs a newer etcd than conda-forge's.
            "--watch-cache=false",
            "--endpoint-reconciler-type=none",
            "--disable-admission-plugins=ServiceAccount",
        )
        eventually(f"the API server is ready; see {directory}", self._is_ready)
        self._start(
            "kube-controller-manager",
            f"--kubeconfig={self.kubeconfig('default')}",
            "--controllers=statefulset,disruption,garbagecollector,pvc-protection",
            "--leader-elect=false",
            "--secure-port=0",
        )

    @contextmanager
    def one_machine(self) -> Iterator[None]:
        """Runs the real scheduler during the block, with one small machine. No volume is provisioned."""
        metadata = {"name": "only", "labels": {"kubernetes.io/hostname": "only"}}
        status = {"capacity": {"cpu": "1", "memory": "2Gi", "pods": "100"}}
        self.call("POST", "/api/v1/nodes", {"metadata": metadata, "status": status})
        self.call("PATCH", "/api/v1/nodes/only", {"spec": {"taints": None}})
        volume_plugins = [{"name": name} for name in ("VolumeBinding", "VolumeZone")]
        config = {
            "apiVersion": "kubescheduler.config.k8s.io/v1",
            "kind": "KubeSchedulerConfiguration",
            "clientConnection": {"kubeconfig": str(self._directory / "default.kubeconfig")},
            "leaderElection": {"leaderElect": False},
            "profiles": [{"plugins": {"multiPoint": {"disabled": volume_plugins}}}],
        }
        (self._directory / "scheduler.json").write_text(json.dumps(config))
        scheduler = self._start("kube-scheduler", "--config=scheduler.json", "--secure-port=0")
        try:
            yield
        finally:
            scheduler.kill()

    def kubeconfig(self, namespace: str) -> Path:
        cluster = {"server": f"https://127.0.0.1:{API_PORT}", "certificate-authority": str(self._certificate)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [
                {"name": "test", "context": {"cluster": "test", "user": "test", "namespace": namespace}}
            ],
            "current-context": "test",
        }
        path = self._directory / f"{namespace}.kubeconfig"
        path.write_text(json.dumps(config))
        return path

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind}
        with self._lock:
            self._connection.request(method, path, json.dumps(body) if body else None, headers)
            response = self._connection.getresponse()
            text = response.read()
        if response.status >= 300:
            raise ApiError(response.status, text)
        result: Json = json.loads(text)
        return result

    def _start(self, *command: str) -> subprocess.Popen[bytes]:
        with (self._directory / f"{command[0]}.log").open("w") as log:
            process = subprocess.Popen(command, cwd=self._directory, stdout=log, stderr=log)
        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.kill)
        return process

    def _is_ready(self) -> bool:
        with suppress(OSError, ApiError):
            return bool(self.call("GET", "/api/v1/namespaces/default"))
        self._connection.close()
        return False
