"""The dashboards of $KV and $SHARDS, as Chromium shows them. `.ci/run browser` runs this."""

import os
import signal
import subprocess
import tempfile
import threading
import time
import unittest
from collections.abc import Sequence

import browser
from nodes import Cluster, free_port, until

TAKES_WRITES = "Cluster kv takes writes"
UNKNOWN = "Unknown whether the cluster takes writes"
PHONE_WIDTH = 390


class Dashboard(unittest.TestCase):
    page: browser.Browser

    @classmethod
    def setUpClass(cls) -> None:
        cls.page = cls.enterClassContext(browser.start())

    def tearDown(self) -> None:
        self.page.screenshot(self._testMethodName.removeprefix("test_"))
        self.assertEqual(self.page.script_errors(), [])
        self.page.open("about:blank")

    def cluster(self, ids: Sequence[int] = (), width: int = 1400, leader: int = 0) -> Cluster:
        """A healthy cluster, with the page of its first node."""
        cluster = self.enterContext(Cluster(ids))
        cluster.start()
        cluster.elect(cluster.nodes[leader])
        until("a write, which fills the table of latencies", cluster.takes_write)
        self.page.open(cluster.nodes[0].url, width)
        self.expect(TAKES_WRITES, f"Node {cluster.nodes[leader].id} leads", "3 of 3 nodes", "Nothing.")
        return cluster

    def expect(self, first_line: str, *texts: str) -> str:
        """Waits for a page that begins with `first_line` and has `texts`, and returns it."""
        shown = ""

        def is_shown() -> bool:
            nonlocal shown
            shown = self.page.text()
            return shown.startswith(first_line) and all(text in shown for text in texts)

        until(f"{first_line!r} and {texts}", is_shown, lambda: shown)
        return shown

    def watch(self, seconds: float) -> set[str]:
        """All that the page shows in that time."""
        shown, end = set(), time.monotonic() + seconds
        while time.monotonic() < end:
            shown.add(self.page.text())
            time.sleep(0.1)  # paces
        return shown

    def hang(self, process: "subprocess.Popen[bytes]") -> None:
        """Stops the process that serves the page, and checks the page three seconds later."""
        process.send_signal(signal.SIGSTOP)
        stopped = time.time()
        time.sleep(3)  # the promised time
        times = [time.strftime("%H:%M:%S", time.localtime(stopped - ago)) for ago in range(-1, 4)]
        self.assertRegex(self.page.text("#lost"), f"Not current: all below is from ({'|'.join(times)})")

    def assert_fits(self) -> None:
        overflow = "document.documentElement.scrollWidth - document.documentElement.clientWidth"
        self.assertEqual(self.page.evaluate(overflow), 0)

    def assert_banner_stays_in_view(self) -> None:
        self.page.evaluate("window.scrollTo(1000, 100000)")
        box = "document.getElementById('lost').getBoundingClientRect()"
        self.assertTrue(self.page.evaluate(f"0 <= {box}.top && {box}.bottom <= innerHeight"))
        self.page.evaluate("window.scrollTo(0, 0)")

    def test_lost_quorum(self) -> None:
        cluster = self.cluster()
        cluster.nodes[1].kill()
        for shown in self.watch(4):
            self.assertNotIn("member address", shown)
            self.assertNotRegex(shown, "respond(s|ed) to the leader")
        self.expect(TAKES_WRITES, "2 of 3 nodes", "The cluster continues without it")
        self.assertTrue(cluster.takes_write())

        cluster.nodes[2].kill()
        shown = self.expect("Cluster kv takes no writes here: only 1 of 3 voters", "No leader has responded")
        self.assertNotIn("fires", shown)
        self.assertNotIn("continues", shown)
        self.assertIn("takes no writes", str(self.page.evaluate("document.title")))
        self.assertFalse(cluster.takes_write())

    def test_lost_zone(self) -> None:
        cluster = self.cluster()
        first, second, third = (node.id for node in cluster.nodes)
        for change in [["set", "a", first, second], ["set", "b", third], ["require", "2"]]:
            cluster.kv("zones", *change).check_returncode()
        cluster.nodes[2].kill()
        self.expect("Cluster kv takes no writes: a write needs 2 zones, and no replica in zone b")
        self.assertFalse(cluster.takes_write())
        for shown in self.watch(6):
            self.assertFalse(shown.startswith(TAKES_WRITES) or "continues" in shown, shown)
        self.page.screenshot("lost_zone_before_remedy")

        until("the remedy", lambda: cluster.kv("zones", "require", "1").returncode == 0)
        self.expect(TAKES_WRITES)
        self.assertTrue(cluster.takes_write())

    def test_hung_voter_of_a_required_zone(self) -> None:
        cluster = self.cluster([1, 2, 3])
        cluster.add(cluster.start_waiting(4, "--witness"))
        for change in ["set a 1 2", "set b 3", "set w 4", "require 2"]:
            cluster.change("zones", *change.split())
        self.expect(TAKES_WRITES, "4 of 4 nodes")
        zones = "[...document.querySelectorAll('#nodes td[data-name=Zone]')].map(cell => cell.innerText)"
        until("the zones", lambda: self.page.evaluate(zones) == ["a", "a", "b", "w"], self.page.text)
        # Writes of the last seconds would still count.
        until("no writes", lambda: self.page.text("#writes") == "0/s")

        cluster.nodes[2].process.send_signal(signal.SIGSTOP)
        writer = threading.Thread(target=cluster.takes_write, args=[cluster.nodes[0]])
        writer.start()
        self.addCleanup(writer.join)
        # The first refresh without the node's status must no longer promise writes.
        self.assertFalse(self.expect("Cluster kv", "3 of 4 nodes").startswith(TAKES_WRITES))
        self.page.screenshot("hung_voter_before_its_leader_notices")
        for shown in self.watch(4):
            self.assertFalse(shown.startswith(TAKES_WRITES), shown)
            self.assertIn("Writes\n0/s", shown)
        self.expect("Cluster kv takes no writes: a write needs 2 zones, and no replica in zone b can store")

        cluster.nodes[2].process.send_signal(signal.SIGCONT)
        self.expect(TAKES_WRITES, "4 of 4 nodes")

    def test_removed_node_after_later_changes_of_membership(self) -> None:
        cluster = self.cluster([1, 2, 3], leader=1)
        removed = cluster.nodes.pop(0)
        cluster.change("member", "remove", removed.id)
        notice = f"ode 1 at {removed.address} was removed from the cluster"
        self.expect(f"N{notice}")

        cluster.add(later := cluster.start_waiting(4))
        cluster.change("member", "promote", later.id)
        cluster.elect(later)
        for shown in self.watch(3):
            self.assertTrue(shown.startswith(f"N{notice}"), shown)
            self.assertNotRegex(shown, "takes (no )?writes|No leader|no longer the leader")
        status = cluster.kv("status", via=removed)
        self.assertEqual((status.returncode, status.stdout.splitlines()[0]), (0, f"n{notice}"))
        self.assertRegex(status.stdout, f"4 +{later.address} +voter +leader")

        # Now no node that it knows responds.
        for node in cluster.nodes[:2]:
            cluster.change("member", "remove", node.id)
            node.kill()
        status = cluster.kv("status", via=removed)
        self.assertTrue(status.stdout.startswith(f"n{notice}; to see a cluster"), status.stdout)
        self.assertNotIn("no leader", status.stdout)

    def test_waiting_node_that_becomes_a_learner_and_dies(self) -> None:
        cluster = self.cluster([1, 2, 3])
        node = cluster.start_waiting(4)
        self.page.open(node.url)
        shown = self.expect(f"Node 4 at {node.address} is in no cluster yet")
        self.assertNotRegex(shown, "takes (no )?writes|No leader|Nothing.")
        self.page.screenshot("waiting_node")
        status = cluster.kv("status", via=node).stdout
        self.assertTrue(status.startswith(f"node 4 at {node.address} is in no cluster yet"), status)
        self.assertNotIn("no leader", status)
        cluster.add(node)
        self.expect(TAKES_WRITES, "4 of 4 nodes")

        self.page.open(cluster.nodes[0].url)
        node.kill()
        warning = "Node 4 does not respond to the leader"
        self.assertNotIn("may not survive", self.expect(TAKES_WRITES, "learner, no response", warning))
        self.page.evaluate("document.getElementById('pause').click()")
        self.expect(UNKNOWN, warning)

    def test_partition(self) -> None:
        cluster = self.cluster()
        cluster.isolated = cluster.nodes[0]
        self.expect("Cluster kv takes no writes here", "they may serve their own clients")
        for shown in self.watch(4):
            self.assertFalse(shown.startswith(TAKES_WRITES), shown)
            self.assertNotIn("no longer the leader", shown)
        self.page.screenshot("partition_minority")

        self.page.open(cluster.nodes[1].url)
        self.expect(TAKES_WRITES, "2 of 3 nodes", f"Node {cluster.nodes[0].id} does not respond")
        until("a write", lambda: cluster.takes_write(cluster.nodes[1]))
        cluster.isolated = None
        self.expect(TAKES_WRITES, "3 of 3 nodes")

    def test_hung_leader_does_not_hang_the_page_of_another_node(self) -> None:
        cluster = self.cluster(leader=1)
        cluster.nodes[1].process.send_signal(signal.SIGSTOP)
        for shown in self.watch(6):
            self.assertNotIn("Not current", shown)
        shown = self.expect(TAKES_WRITES, "2 of 3 nodes")
        self.assertNotIn(f"Node {cluster.nodes[1].id} leads", shown.split("What needs attention")[0])

    def test_page_without_contact_shows_nothing_as_current(self) -> None:
        node = self.cluster().nodes[0]

        def assert_nothing_is_current() -> None:
            self.assertTrue(self.page.text().startswith(UNKNOWN))
            self.assertNotRegex(self.page.text("header"), "leads|nodes respond")
            self.assertNotIn("Nothing.", self.page.text())
            self.assertEqual(self.page.evaluate("document.title"), "kv: unknown")

        for _ in range(2):
            self.page.evaluate("document.getElementById('pause').click()")
            if self.page.text("#pause") == "Continue":
                assert_nothing_is_current()
        self.expect(TAKES_WRITES)
        self.hang(node.process)
        assert_nothing_is_current()
        node.process.send_signal(signal.SIGCONT)
        self.assertNotIn("Not current", self.expect(TAKES_WRITES))
        node.kill()
        time.sleep(3)  # the promised time
        assert_nothing_is_current()

    def test_phone_with_generated_ids(self) -> None:
        cluster = self.cluster(width=PHONE_WIDTH)
        self.assert_fits()
        cluster.nodes[2].kill()
        self.expect(TAKES_WRITES, "does not respond to the leader")
        self.assert_fits()
        self.page.screenshot("phone_with_a_dead_follower")
        self.hang(cluster.nodes[0].process)
        self.assert_fits()
        self.assert_banner_stays_in_view()

    def test_ids_beyond_double_precision_are_exact(self) -> None:
        cluster = self.cluster([2**53 + 1, 2**64 - 2, 2**64 - 1], PHONE_WIDTH, leader=1)
        self.expect(TAKES_WRITES, *(f"{node.id} at {node.address}" for node in cluster.nodes))
        self.assertEqual(self.page.text("#links tbody").count("yes"), 4)
        self.assert_fits()

    def test_hung_host_of_shards(self) -> None:
        directory, port = self.enterContext(tempfile.TemporaryDirectory()), free_port()
        command = [os.environ["SHARDS"], "serve", "1", "--listen=127.0.0.1:0"]
        command += [f"--dashboard=127.0.0.1:{port}", f"--data-dir={directory}/data"]
        host = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL))
        self.addCleanup(host.kill)
        assert host.stdout
        self.assertIn(b"ready", host.stdout.readline())
        self.page.open(f"http://127.0.0.1:{port}/", PHONE_WIDTH)
        self.expect("1 region on 1 host")
        self.assert_fits()
        self.hang(host)
        self.assertTrue(self.page.text().startswith("Status unavailable"))
