"""Headless Chromium, driven through ChromeDriver's WebDriver protocol."""

import base64
import http.client
import json
import os
import shutil
import signal
import subprocess

from harness import HOST, free_port, start_process, wait_until

FLAGS = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
         "--disable-component-update", "--disable-sync", "--hide-scrollbars", "--no-proxy-server"]


def is_installed():
    return all(map(shutil.which, ["chromium", "chromedriver"]))


class Browser:
    def __init__(self, profile, other_host):
        self.port, self.session = free_port(), ""
        command = ["chromedriver", f"--port={self.port}"]
        self.driver = start_process(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True)
        # Chromium does not start as root with its sandbox.
        flags = [*FLAGS, f"--user-data-dir={profile}", *(["--no-sandbox"] if os.geteuid() == 0 else [])]
        flags.append(f"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE {HOST}, EXCLUDE {other_host}")
        options = {"goog:chromeOptions": {"binary": shutil.which("chromium"), "args": flags}, "goog:loggingPrefs": {"browser": "ALL"}}
        # The tests' proxy has a certificate of its own.
        options["acceptInsecureCerts"] = True
        try:
            wait_until("ChromeDriver is ready", lambda: self.call("/status")["ready"])
            self.session = "/session/" + self.call("/session", {"capabilities": {"alwaysMatch": options}})["sessionId"]
        except BaseException:
            self.close()
            raise

    def close(self):
        os.killpg(self.driver.pid, signal.SIGKILL)
        self.driver.wait()

    def call(self, path, body=None):
        connection = http.client.HTTPConnection(HOST, self.port, timeout=120)
        try:
            connection.request("GET" if body is None else "POST", self.session + path, None if body is None else json.dumps(body))
            response = connection.getresponse()
            value = json.load(response)["value"]
        finally:
            connection.close()
        assert response.status == 200, value
        return value

    def devtools(self, command, **parameters):
        return self.call("/goog/cdp/execute", {"cmd": command, "params": parameters})

    def evaluate(self, expression, *arguments):
        return self.call("/execute/sync", {"script": f"return {expression}", "args": arguments})

    def text(self, selector):
        """The text of an element, or "" if it is hidden."""
        return self.evaluate("(it => it.checkVisibility() ? it.innerText : '')(document.querySelector(arguments[0]))", selector)

    def wait_for(self, selector, words):
        wait_until(f"{selector} shows {words!r}", lambda: words in self.text(selector))

    def element(self, selector):
        (reference,) = self.call("/element", {"using": "css selector", "value": selector}).values()
        return f"/element/{reference}"

    def type(self, selector, text):
        self.call(self.element(selector) + "/value", {"text": text})

    def click(self, selector):
        self.call(self.element(selector) + "/click", {})

    def point(self, selector, kind="mouse"):
        """Moves the mouse onto an element, or taps it."""
        target = self.call("/element", {"using": "css selector", "value": selector})
        self.evaluate("arguments[0].scrollIntoView({block: 'center'})", target)
        tap = [{"type": "pointerDown", "button": 0}, {"type": "pointerUp", "button": 0}] if kind == "touch" else []
        steps = [{"type": "pointerMove", "origin": target, "x": 0, "y": 0}, *tap]
        self.call("/actions", {"actions": [{"type": "pointer", "id": kind, "parameters": {"pointerType": kind}, "actions": steps}]})

    def emulate(self, width=1280, scheme="light", height=800):
        self.devtools("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self.devtools("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def screenshot(self, path):
        width, height = self.evaluate("[innerWidth, Math.max(400, document.body.scrollHeight)]")
        clip = {"x": 0, "y": 0, "width": width, "height": height, "scale": 1}
        path.write_bytes(base64.b64decode(self.devtools("Page.captureScreenshot", clip=clip, captureBeyondViewport=True)["data"]))

    def errors(self):
        """Exceptions and violations of the content security policy. Failed requests are the page's to handle."""
        return [it for it in self.call("/se/log", {"type": "browser"}) if it["level"] == "SEVERE" and it["source"] != "network"]
