"""Drives headless Chromium through ChromeDriver."""

import base64
import contextlib
import http.client
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from nodes import free_port, until

FLAGS = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]


class Browser:
    def __init__(self, port: int, profile: str) -> None:
        self._port, self._session = port, ""
        # Chromium starts as root only with this flag, which turns off its own process isolation.
        flags = [*FLAGS, f"--user-data-dir={profile}", *(["--no-sandbox"] if os.geteuid() == 0 else [])]
        options: dict[str, Any] = {"args": flags}
        if binary := shutil.which("chromium"):
            options["binary"] = binary
        wanted = {"goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "SEVERE"}}
        until("ChromeDriver", self._is_ready)
        session = self._call("POST", "/session", {"capabilities": {"alwaysMatch": wanted}})
        self._session = f"/session/{session['sessionId']}"

    def open(self, url: str, width: int = 1400) -> None:
        metrics = {"width": width, "height": 844, "deviceScaleFactor": 1, "mobile": False}
        self._devtools("Emulation.setDeviceMetricsOverride", metrics)
        self._call("POST", "/url", {"url": url})

    def evaluate(self, expression: str) -> object:
        return self._call("POST", "/execute/sync", {"script": f"return {expression}", "args": []})

    def text(self, selector: str = "body") -> str:
        """The visible text of an element."""
        return str(self.evaluate(f"document.querySelector({selector!r}).innerText"))

    def script_errors(self) -> list[str]:
        entries = self._call("POST", "/se/log", {"type": "browser"})
        return [entry["message"] for entry in entries if entry["source"] != "network"]

    def screenshot(self, name: str) -> None:
        """Saves the whole page in $SCREENSHOTS, if that is set."""
        if directory := os.environ.get("SCREENSHOTS"):
            image = self._devtools("Page.captureScreenshot", {"captureBeyondViewport": True})
            Path(directory).mkdir(parents=True, exist_ok=True)
            Path(directory, f"{name}.png").write_bytes(base64.b64decode(image["data"]))

    def quit(self) -> None:
        self._call("DELETE", "", None)

    def _is_ready(self) -> bool:
        try:
            return bool(self._call("GET", "/status", None)["ready"])
        except ConnectionError:
            return False

    def _devtools(self, command: str, parameters: object) -> dict[str, str]:
        return dict(self._call("POST", "/goog/cdp/execute", {"cmd": command, "params": parameters}))

    def _call(self, method: str, path: str, body: object) -> Any:  # noqa: ANN401
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=120)) as driver:
            driver.request(method, self._session + path, None if body is None else json.dumps(body))
            response = driver.getresponse()
            value = json.load(response)["value"]
        if response.status != 200:
            raise RuntimeError(f"{path}: {value}")
        return value


@contextlib.contextmanager
def start() -> Iterator[Browser]:
    port = free_port()
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile,
        subprocess.Popen(["chromedriver", f"--port={port}"], stdout=subprocess.DEVNULL) as driver,
    ):
        try:
            browser = Browser(port, profile)
            try:
                yield browser
            finally:
                browser.quit()
        finally:
            driver.kill()
