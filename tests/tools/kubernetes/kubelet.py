"""A stand-in for the kubelet, the scheduler and DNS: runs the pods of one namespace as processes.

Each pod has a new loopback address, which replaces 0.0.0.0 in its arguments. A volume is a directory.
Affinity, the security context and resources are ignored.
"""

import base64
import http.client
import re
import subprocess
import threading
import time
from contextlib import closing
from datetime import UTC, datetime
from ipaddress import IPv4Address
from pathlib import Path

from container import write_launcher
from control_plane import ApiError, ControlPlane, Json

SYNC_SECONDS = 0.2
RESTART_SECONDS = 1
# `kubectl delete` 1.34 hangs if the pod is replaced just as it begins to wait.
TEARDOWN_SECONDS = 0.5
HOSTS_BYTES = 1024


class Kubelet:
    def __init__(self, api: ControlPlane, namespace: str, directory: Path, images: dict[str, Path]) -> None:
        self.api, self.path = api, f"/api/v1/namespaces/{namespace}"
        self.directory, self.images = directory, images
        self.hosts, self.launchers = directory / "hosts", directory / "launchers"
        # The pods whose machines are down: their processes are killed, and do not start. No kubelet confirms
        # their deletion, so they stay terminating unless it is forced.
        self.down: set[str] = set()
        # The ids of the pods and claims whose machines are gone for good. Successors get other machines.
        self.destroyed: set[str] = set()
        # ("ready", pod) when a process is first ready, and ("deleted", pod) when a deletion begins.
        self.events: list[tuple[str, str]] = []
        # Processes that ended by themselves or uncleanly, and errors of this stand-in.
        self.failures: list[str] = []
        # False while the real scheduler binds the pods.
        self.is_scheduler = True
        self.is_stopping = False
        self._pods: dict[str, Pod] = {}
        self.hosts.touch()
        self.launchers.mkdir()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def stop(self) -> None:
        self.is_stopping = True
        self._thread.join()
        for pod in self._pods.values():
            pod.join()

    def get(self, path: str) -> Json:
        return self.api.call("GET", f"{self.path}/{path}")

    def _run(self) -> None:
        try:
            while not self.is_stopping:
                self._sync()
                time.sleep(SYNC_SECONDS)
        except Exception as error:
            self.failures.append(repr(error))
            raise

    def _sync(self) -> None:
        running, items = [], self.get("pods")["items"]
        for uid in self._pods.keys() - {item["metadata"]["uid"] for item in items}:
            self._pods[uid].is_deleted = self._pods[uid].is_gone = True
        for item in items:
            uid, is_deleted = item["metadata"]["uid"], "deletionTimestamp" in item["metadata"]
            if uid not in self._pods and self._schedule(item):
                name, ip = item["metadata"]["name"], str(IPv4Address("127.0.1.1") + len(self._pods))
                self._pods[uid] = Pod(self, item, ip, [it for it in self._pods.values() if it.name == name])
                self._pods[uid].start()
            if pod := self._pods.get(uid):
                if is_deleted and not pod.is_deleted:
                    self.events.append(("deleted", pod.name))
                    pod.is_deleted = True
                running.append(pod)
        self._publish(running)

    def _schedule(self, pod: Json) -> bool:
        """Binds a pod whose claims exist. Only a bound pod protects its claims, and is deleted gracefully."""
        if not self.is_scheduler:
            return "nodeName" in pod["spec"]
        name, volumes = pod["metadata"]["name"], pod["spec"]["volumes"]
        claims = [volume["persistentVolumeClaim"] for volume in volumes if "persistentVolumeClaim" in volume]
        try:
            for claim in claims:
                metadata = self.get(f"persistentvolumeclaims/{claim['claimName']}")["metadata"]
                if "deletionTimestamp" in metadata or metadata["uid"] in self.destroyed:
                    return False
            binding = {"metadata": {"name": name, "uid": pod["metadata"]["uid"]}, "target": {"name": name}}
            self.api.call("POST", f"{self.path}/pods/{name}/binding", binding)
        except ApiError as error:
            if error.status not in (404, 409):
                raise
            return False
        return True

    def _publish(self, pods: list["Pod"]) -> None:
        """Writes the names that the headless Services give to `pods`."""
        text = ""
        for service in self.get("services")["items"]:
            name, spec = service["metadata"]["name"], service["spec"]
            for pod in pods:
                is_selected = spec["selector"].items() <= pod.metadata["labels"].items()
                is_published = pod.is_ready or spec.get("publishNotReadyAddresses")
                if (
                    spec["clusterIP"] == "None"
                    and pod.spec["subdomain"] == name
                    and is_selected
                    and is_published
                ):
                    text += f"{pod.ip} {pod.spec['hostname']}.{name}\n"
        # In place and in one write, because containers have mounted the file.
        with self.hosts.open("r+") as file:
            file.write(text.ljust(HOSTS_BYTES, "\n"))


class Pod(threading.Thread):
    """Runs, probes and restarts the one container of a pod, until the pod is deleted."""

    def __init__(self, kubelet: Kubelet, pod: Json, ip: str, predecessors: list[threading.Thread]) -> None:
        super().__init__(name=pod["metadata"]["name"])
        self.metadata: Json = pod["metadata"]
        self.spec: Json = pod["spec"]
        self.ip, self.is_deleted, self.is_gone, self.is_ready = ip, False, False, False
        (self._container,) = self.spec["containers"]
        self._predecessors = predecessors
        self._kubelet, self._path = kubelet, f"{kubelet.path}/pods/{self.name}"

    def run(self) -> None:
        kubelet, starts = self._kubelet, 0
        # After a forced deletion, the process of an earlier pod may still be using the volume.
        for predecessor in self._predecessors:
            predecessor.join()
        try:
            while not self.is_deleted and not kubelet.is_stopping:
                if self._container["image"] not in kubelet.images:
                    self._report(is_ready=False, waits_for="ImagePullBackOff")
                elif not self._is_down() and self._exists():
                    starts += 1
                    self._run_container(kubelet.directory / f"{self.name}-{self.ip}-{starts}")
                if not self.is_deleted:
                    time.sleep(RESTART_SECONDS)
            while self._is_down() and not self.is_gone and not kubelet.is_stopping:
                time.sleep(SYNC_SECONDS)
            if self.is_deleted and not self._is_down():
                time.sleep(TEARDOWN_SECONDS)
                self._call(
                    "DELETE", "", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
                )
        except Exception as error:
            kubelet.failures.append(f"{self.name}: {error!r}")
            raise

    def _is_down(self) -> bool:
        return self.name in self._kubelet.down or self.metadata["uid"] in self._kubelet.destroyed

    def _exists(self) -> bool:
        """A forced deletion may have come after the kubelet's last sync."""
        return any(
            pod["metadata"]["uid"] == self.metadata["uid"] for pod in self._kubelet.get("pods")["items"]
        )

    def _call(self, method: str, suffix: str, body: Json) -> None:
        """Does nothing if a forced deletion has removed this pod."""
        try:
            self._kubelet.api.call(method, self._path + suffix, body)
        except ApiError as error:
            if error.status not in (404, 409):
                raise

    def _run_container(self, directory: Path) -> None:
        kubelet, container, env = self._kubelet, self._container, self._environment()
        volumes = {volume["name"]: self._volume(volume, directory) for volume in self.spec["volumes"]}
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in container["volumeMounts"]}
        mounts["/etc/hosts"] = kubelet.hosts
        launcher = write_launcher(directory, kubelet.images[container["image"]], mounts, env)
        command = container["command"] + container.get("args", [])
        command = [expand(word, env).replace("0.0.0.0", self.ip) for word in command]
        with (kubelet.directory / f"{self.name}.log").open("a") as log:
            process = subprocess.Popen(["sh", launcher, *command], stdout=log, stderr=log)
        (kubelet.launchers / self.name).symlink_to(launcher)
        try:
            self._report(is_ready=False)
            self._supervise(process)
        finally:
            process.kill()
            process.wait()
            (kubelet.launchers / self.name).unlink()
        self._report(is_ready=False)

    def _environment(self) -> dict[str, str]:
        env: dict[str, str] = {}
        for source in self._container["envFrom"]:
            env |= self._kubelet.get(f"configmaps/{source['configMapRef']['name']}")["data"]
        for variable in self._container["env"]:
            if "valueFrom" in variable:
                field = variable["valueFrom"]["fieldRef"]["fieldPath"]
                env[variable["name"]] = self.metadata[field.removeprefix("metadata.")]
            else:
                env[variable["name"]] = expand(variable["value"], env)
        return env

    def _volume(self, volume: Json, directory: Path) -> Path:
        if "secret" in volume:
            path = directory / str(volume["name"])
            path.mkdir(parents=True)
            for name, data in self._kubelet.get(f"secrets/{volume['secret']['secretName']}")["data"].items():
                (path / name).write_bytes(base64.b64decode(data))
        else:
            claim = self._kubelet.get(
                f"persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}"
            )
            path = self._kubelet.directory / "volumes" / str(claim["metadata"]["uid"])
            (path / "lost+found").mkdir(parents=True, exist_ok=True)
        return path

    def _supervise(self, process: subprocess.Popen[bytes]) -> None:
        """Returns when the process has ended, or must be killed."""
        kubelet, was_ready = self._kubelet, False
        startup, liveness, readiness = (
            Probe(self._container, kind, self.ip)
            for kind in ("startupProbe", "livenessProbe", "readinessProbe")
        )
        while not kubelet.is_stopping and not self._is_down():
            if process.poll() is not None:
                kubelet.failures.append(f"{self.name} exited with {process.returncode}")
                return
            if self.is_deleted:
                process.terminate()
                code = process.wait(self.spec["terminationGracePeriodSeconds"])
                if code != 0 and self._container["command"][0] == "lease":
                    kubelet.failures.append(f"{self.name} stopped with {code}")
                return
            if (liveness if startup.verdict else startup).poll() is False:
                kubelet.failures.append(f"{self.name} is not alive")
                return
            is_ready = bool(startup.verdict and readiness.poll())
            if is_ready and not was_ready:
                kubelet.events.append(("ready", self.name))
                was_ready = True
            if is_ready != self.is_ready:
                self._report(is_ready)
            time.sleep(SYNC_SECONDS)

    def _report(self, is_ready: bool, waits_for: str | None = None) -> None:
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status: Json = {"phase": "Pending" if waits_for else "Running", "conditions": [condition]}
        if waits_for:
            status["containerStatuses"] = [
                {"name": self._container["name"], "state": {"waiting": {"reason": waits_for}}}
            ]
        self._call("PATCH", "/status", {"status": status})
        self.is_ready = is_ready


class Probe:
    """An HTTP probe, with its period, timeout and failure threshold. One that is not defined succeeds."""

    def __init__(self, container: Json, kind: str, ip: str) -> None:
        self._spec: Json = container.get(kind, {})
        self._ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        self._ip, self._due, self._failures = ip, 0.0, 0
        self.verdict = None if self._spec else True

    def poll(self) -> bool | None:
        if self._spec and self._due <= time.monotonic():
            self._due = time.monotonic() + self._spec["periodSeconds"]
            self._failures = 0 if self._succeeds() else self._failures + 1
            if self._failures == 0 or self._spec["failureThreshold"] <= self._failures:
                self.verdict = self._failures == 0
        return self.verdict

    def _succeeds(self) -> bool:
        get, timeout = self._spec["httpGet"], self._spec["timeoutSeconds"]
        try:
            with closing(
                http.client.HTTPConnection(self._ip, self._ports[get["port"]], timeout)
            ) as connection:
                connection.request("GET", get["path"])
                return 200 <= connection.getresponse().status < 400
        except (OSError, http.client.HTTPException):
            return False


def expand(text: str, env: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], text)
