"""The Kubernetes procedures of service/deploy/README.md, run as written, with writes throughout."""

import shutil
import subprocess
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from control_plane import ControlPlane, eventually
from deployment import IMAGE, NEXT_IMAGE, SERVICE, Deployment, address, procedure

# Logs and volumes stay here until the next run.
OUTPUT = SERVICE.parent / "target/ci/kubernetes"
# The last release whose manifest has `OrderedReady`, and probes /ready.
ORDERED_RELEASE = "df0c0f0"


class Procedures(unittest.TestCase):
    api: ControlPlane

    @classmethod
    def setUpClass(cls) -> None:
        shutil.rmtree(OUTPUT, ignore_errors=True)
        OUTPUT.mkdir(parents=True)
        cls.api = ControlPlane(OUTPUT, cls.enterClassContext(ExitStack()))

    def setUp(self) -> None:
        name = self.id().split(".test_")[1]
        self.lease = Deployment(self.api, name.replace("_", "-")[:63].rstrip("-"), OUTPUT / name)
        self.addCleanup(self.lease.kubelet.stop)

    def tearDown(self) -> None:
        self.assertEqual(self.lease.kubelet.failures, [])

    @contextmanager
    def one_pod_at_a_time(self, count: int) -> Iterator[None]:
        """Checks that the block deletes `count` pods, each after the previous one has become ready."""
        events = self.lease.kubelet.events
        events.clear()
        yield
        deleted = [pod for event, pod in events if event == "deleted"]
        self.assertEqual(len(set(deleted)), count, events)
        self.assertEqual(events, [(event, pod) for pod in deleted for event in ("deleted", "ready")])

    def restart_all(self) -> None:
        """Kills all nodes at once, and has the controller create their pods again."""
        with self.lease.machines_down(range(3)):
            self.lease.delete_pods(range(3))
        self.lease.wait_ready(range(3))

    def failed_update(self) -> list[str]:
        """Runs an update that must fail. Returns the pods that it has deleted."""
        self.lease.kubelet.events.clear()
        result = self.lease.try_shell(f"export TIMEOUT=10s\n{procedure('Updates')}")
        self.assertIn("timed out waiting for the condition", result.stderr)
        self.assertEqual(result.returncode, 1)
        return [pod for event, pod in self.lease.kubelet.events if event == "deleted"]

    def test_namespace_rejects_pods_that_are_not_restricted(self) -> None:
        result = self.lease.try_shell(f"kubectl run plain --image {IMAGE} --dry-run=server")
        self.assertIn('violates PodSecurity "restricted', result.stderr)

    def test_one_machine_runs_all_pods_only_after_the_edit(self) -> None:
        lease = self.lease
        lease.kubelet.is_scheduler = False

        def count_rejected() -> int:
            return sum("anti-affinity" in str(pod["status"]) for pod in lease.pods().values())

        with self.api.one_machine():
            # No container starts, because only "First start" creates its Secret.
            with lease.machines_down(range(3)):
                lease.shell("kubectl apply -f kubernetes.yaml")
                eventually("two pods stay pending", lambda: count_rejected() == 2)
                lease.shell("kubectl delete -f kubernetes.yaml; kubectl delete pod -l app=lease --force")
            eventually("the pods are deleted", lambda: not lease.pods())
            lease.follow("On one machine", "First start")
        lease.grant("first")
        self.assertEqual([pod["spec"]["nodeName"] for pod in lease.pods().values()], ["only"] * 3)

    def test_all_pods_restart_also_with_two_zones_required(self) -> None:
        lease = self.lease
        lease.follow("First start")
        ids = lease.voters(3)
        with lease.writes():
            self.restart_all()
            for command in (f"set a {address(0)} {address(1)}", f"set b {address(2)}", "require 2"):
                lease.shell(f"kubectl exec lease-0 -- lease zones {command}")
            self.restart_all()
        self.assertEqual(lease.voters(3), ids)

    def test_update_and_evictions_wait_for_every_other_pod(self) -> None:
        lease = self.lease
        lease.follow("First start")
        ids = lease.voters(3)
        with lease.writes():
            lease.edit_manifest(IMAGE, NEXT_IMAGE)
            # A RollingUpdate would begin with lease-2, and ignore lease-0.
            with lease.machines_down([0]):
                lease.wait_ready([1, 2])
                self.assertEqual(self.failed_update(), ["lease-0"])
                self.assertFalse(lease.evict(1) or lease.evict(2))
            lease.wait_ready(range(3))
            with self.one_pod_at_a_time(3):
                lease.follow("Updates")
            self.assertEqual(lease.images(), [NEXT_IMAGE] * 3)

            eventually("the budget admits an eviction", lambda: lease.evict(2))
            self.assertFalse(lease.evict(1))
            lease.wait_ready(range(3))

            lease.kubelet.events.clear()
            self.assertNotEqual(lease.try_shell("kubectl delete pdb lease; ./restart-pods.sh").returncode, 0)
            self.assertEqual(lease.kubelet.events, [])
        self.assertEqual(lease.voters(3), ids)

    def test_update_finds_the_broken_pod_after_others_were_unready(self) -> None:
        lease = self.lease
        lease.follow("First start")
        errors = lease.directory / "errors"
        errors.touch()
        with ThreadPoolExecutor() as threads, lease.machines_down([2]):
            with lease.machines_down([0]):
                lease.wait_ready([])
                update = threads.submit(lease.try_shell, "TIMEOUT=10s ./restart-pods.sh 2>errors")
                eventually("the budget rejects an eviction", lambda: "TooManyRequests" in errors.read_text())
            self.assertEqual(update.result().returncode, 1)
        self.assertEqual([pod for event, pod in lease.kubelet.events if event == "deleted"], ["lease-2"])

    def test_broken_update_stops_at_the_first_pod(self) -> None:
        lease = self.lease
        lease.follow("First start")
        lease.shell("lease certs other; kubectl create secret generic other-tls --from-file other")
        with lease.writes():
            for good, broken in (
                (IMAGE, "lease:missing"),
                ("secretName: lease-tls", "secretName: other-tls"),
            ):
                lease.edit_manifest(good, broken)
                self.assertEqual(len(self.failed_update()), 1)
                lease.grant(broken)
                lease.edit_manifest(broken, good)
                lease.follow("Updates")
        self.assertEqual(lease.images(), [IMAGE] * 3)
        lease.voters(3)

    def test_broken_pod_of_four_is_replaced_although_no_pod_is_ready(self) -> None:
        lease = self.lease
        lease.edit_manifest("replicas: 3", "replicas: 4")
        lease.edit_manifest(address(2), f"{address(2)},{address(3)}")
        lease.follow("First start")
        with lease.writes():
            lease.edit_manifest(IMAGE, "lease:missing")
            lease.shell("kubectl apply -f kubernetes.yaml; kubectl delete pod lease-2")
            lease.wait_ready([])
            lease.edit_manifest("lease:missing", NEXT_IMAGE)
            with self.one_pod_at_a_time(4):
                lease.follow("Updates")
        self.assertEqual(lease.images(), [NEXT_IMAGE] * 4)

    def test_lost_volumes_are_replaced(self) -> None:
        lease = self.lease
        lease.follow("First start")
        first = lease.voters(3)
        with lease.writes():
            # Only readiness separates these two losses.
            lease.destroy_machines([2])
            lease.shell(f"dead=lease-2\n{procedure('A dead machine')}")
            lease.wait_ready(range(3))
            lease.follow("A lost volume")
            second = lease.voters(3)
            self.assertEqual(
                [old == new for old, new in zip(first, second, strict=True)], [False, True, False]
            )
            # The empty pod starts while no other runs.
            with lease.machines_down([1, 2]):
                lease.lose_volumes([0])
                lease.assert_none_becomes_ready()
            lease.wait_ready(range(3))
        third = lease.voters(3)
        self.assertEqual([old == new for old, new in zip(second, third, strict=True)], [False, True, True])

    def test_scaling_from_3_to_5_to_3_to_5_with_retained_volumes(self) -> None:
        lease = self.lease
        lease.follow("First start")
        with lease.writes():
            lease.follow("Scaling up")
            first = lease.voters(5)
            lease.follow("Scaling down")
            self.assertEqual(lease.voters(3), first[:3])
            lease.follow("Scaling up")
        second = lease.voters(5)
        self.assertEqual(
            [old == new for old, new in zip(first, second, strict=True)], [True] * 3 + [False] * 2
        )
        for pod in (3, 4):
            lease.shell(f"kubectl exec lease-{pod} -- test -d /var/lib/lease/data/retired")

    def test_scaling_from_a_single_pod(self) -> None:
        lease = self.lease
        lease.edit_manifest("replicas: 3", "replicas: 1")
        lease.edit_manifest(f",{address(1)},{address(2)}", "")
        lease.follow("First start")
        first = lease.grant("first")
        lease.follow("Scaling up")
        lease.voters(5)
        self.assertEqual(lease.query("first"), first)

    def test_backup_is_restored_over_old_data_and_after_all_volumes_are_lost(self) -> None:
        lease = self.lease
        lease.follow("First start")
        self.assertEqual(lease.pin(), lease.client("status", "--json")["cluster_id"])
        saved = lease.grant("saved")
        lease.follow("Backup")
        lease.shell("mv lease-*.backup lease.backup")
        source = lease.pin()
        for loses_volumes in (False, True):
            lost = lease.grant("late")
            if loses_volumes:
                with lease.machines_down(range(3)):
                    lease.lose_volumes(range(3))
                lease.assert_none_becomes_ready()
            old_pin = lease.pin()
            lease.follow("Stop the nodes")
            restored = lease.try_shell(procedure("Restore a backup"))
            self.assertEqual(restored.returncode, 0 if old_pin == source else 5, restored.stderr)
            if old_pin != source:
                self.assertIn(f"pass --from-cluster {source}", restored.stderr)
                lease.shell(f"from='--from-cluster {source}'\n{procedure('Restore a backup')}")
            lease.follow("Start the new cluster")
            self.assertNotEqual(lease.pin(), old_pin)
            lease.voters(3)
            self.assertEqual((lease.query("saved"), lease.query("late")), (saved, None))
            self.assertLess(lost["token"], lease.grant("next")["token"])

    def test_recovery_continues_with_the_most_recent_survivor(self) -> None:
        lease = self.lease
        lease.edit_manifest("replicas: 3", "replicas: 5")
        lease.edit_manifest(address(2), ",".join(address(pod) for pod in (2, 3, 4)))
        lease.follow("First start")
        with lease.machines_down([1]):
            last = lease.grant("last")
            applied = "kubectl exec lease-4 -- lease query '\"last\"' --local --endpoints lease-4.lease:7000"
            eventually("lease-4 has the write", lambda: "holder" in lease.shell(applied))
            with lease.machines_down([4]):
                lease.destroy_machines([0, 2, 3])
        # The pods of dead machines stay terminating, and leave the StatefulSet scaled to 0.
        stopped = lease.try_shell(procedure("Stop the nodes").replace("--timeout 1m", "--timeout 5s"))
        self.assertIn("timed out waiting for the condition on pods/lease-0", stopped.stderr)
        for _ in range(2):
            lease.shell(f"dead='lease-0 lease-2 lease-3'\n{procedure('A dead machine')}")
            lease.follow("Stop the nodes")
        # Without a new cluster, the last step must leave the data where it is.
        self.assertNotEqual(lease.try_shell(procedure("Start the new cluster")).returncode, 0)
        for _ in range(2):
            lease.shell(f"survivors='lease-1 lease-4'\n{procedure('Recover from quorum loss')}")
        lease.follow("Start the new cluster")
        lease.voters(5)
        self.assertEqual(lease.query("last"), last)
        self.assertLess(last["token"], lease.grant("next")["token"])

    def start_ordered(self, image: str) -> None:
        self.lease.enforce_pod_security("baseline")
        show = ["git", "show", f"{ORDERED_RELEASE}:service/deploy/kubernetes.yaml"]
        self.lease.use_manifest(subprocess.check_output(show, text=True))
        self.lease.edit_manifest(IMAGE, image)
        self.lease.shell("kubectl create secret generic lease-tls --from-file certs")
        self.lease.shell("kubectl apply -f kubernetes.yaml")
        self.lease.wait_ready(range(3))

    def move_from_ordered(self) -> None:
        self.lease.use_manifest((SERVICE / "deploy/kubernetes.yaml").read_text())
        self.lease.edit_manifest(IMAGE, NEXT_IMAGE)
        with self.one_pod_at_a_time(3):
            self.lease.follow("Moving from `OrderedReady`")
        self.assertEqual(self.lease.images(), [NEXT_IMAGE] * 3)

    def test_ordered_manifest_starts_restarts_and_moves_over(self) -> None:
        lease = self.lease
        self.start_ordered(IMAGE)
        with lease.writes():
            with self.one_pod_at_a_time(3):
                lease.shell(
                    "kubectl rollout restart statefulset lease; kubectl rollout status statefulset lease"
                )
            ids = lease.voters(3)
            self.restart_all()
            # The empty pod starts first, and alone.
            with lease.machines_down(range(3)):
                lease.shell("kubectl delete pvc data-lease-0 --wait=false")
                lease.delete_pods(range(3))
            lease.wait_ready(range(3))
            eventually(
                "lease-0 is replaced",
                lambda: str(ids[0]) not in str(lease.client("member", "list", "--json")),
            )
            self.move_from_ordered()
        self.assertEqual(lease.voters(3)[1:], ids[1:])
