"""A headless Chromium, driven through its DevTools protocol over a pipe. Needs no package of Python."""

import base64
import fcntl
import json
import os
import select
import subprocess
import tempfile
import time

from cli_harness import need_debians_libraries, need_program

TIMEOUT_S = 120


class Browser:
    """One page. `requests` are the URLs that it asked for, `problems` its errors and what its policy blocked."""

    def __init__(self, width=1280, height=800, dark=False, phone=False):
        need_debians_libraries()  # Those of the page.
        self.requests, self.problems, self.held = [], [], []
        self.folder = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        command = [need_program("chromium-headless-shell"), "--remote-debugging-pipe", "--no-sandbox",
                   "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run", "--hide-scrollbars",
                   "--disable-background-networking", "--disable-component-update", "--disable-sync",
                   f"--user-data-dir={self.folder.name}", "about:blank"]
        # The browser reads commands from descriptor 3 and writes to 4. Numbers above 9 cannot collide with those.
        pipes = [fcntl.fcntl(end, fcntl.F_DUPFD, 10) for end in (*os.pipe(), *os.pipe())]
        to_browser, self.write_end, self.read_end, from_browser = pipes
        self.process = subprocess.Popen(
            ["bash", "-c", f'exec "$@" 3<&{to_browser} 4>&{from_browser}', "bash", *command],
            pass_fds=(to_browser, from_browser), stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL, start_new_session=True)
        os.close(to_browser)
        os.close(from_browser)
        self.buffer, self.last_id, self.session = b"", 0, None
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Network", "Log"):
            self.call(f"{domain}.enable")
        self.resize(width, height, phone)
        self.call("Emulation.setEmulatedMedia",
                  features=[{"name": "prefers-color-scheme", "value": "dark" if dark else "light"}])

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        if self.process.poll() is None:
            os.killpg(self.process.pid, 9)
        self.process.wait()
        for end in (self.write_end, self.read_end):
            os.close(end)
        self.folder.cleanup()

    def receive(self, deadline):
        """The next message; events are noted."""
        while b"\0" not in self.buffer:
            if not select.select([self.read_end], [], [], max(0, deadline - time.monotonic()))[0]:
                raise AssertionError("the browser does not answer")
            data = os.read(self.read_end, 1 << 20)
            if not data:
                raise AssertionError("the browser has ended")
            self.buffer += data
        line, self.buffer = self.buffer.split(b"\0", 1)
        message = json.loads(line)
        parameters = message.get("params", {})
        if message.get("method") == "Network.requestWillBeSent":
            self.requests.append(parameters["request"]["url"])
        elif message.get("method") == "Fetch.requestPaused":
            self.held.append(parameters["requestId"])
        elif message.get("method") == "Runtime.exceptionThrown":
            self.problems.append(json.dumps(parameters["exceptionDetails"]))
        elif message.get("method") == "Log.entryAdded":
            entry = parameters["entry"]
            if entry["level"] == "error" and entry["source"] != "network":  # A reply of 401 is no problem.
                self.problems.append(entry["text"])
        return message

    def call(self, method, **parameters):
        self.last_id += 1
        message = {"id": self.last_id, "method": method, "params": parameters}
        if self.session:
            message["sessionId"] = self.session
        os.write(self.write_end, json.dumps(message).encode() + b"\0")
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            reply = self.receive(deadline)
            if reply.get("id") == self.last_id:
                if "error" in reply:
                    raise AssertionError(f"{method}: {reply['error']}")
                return reply["result"]

    def resize(self, width, height, phone=False):
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=phone)
        self.call("Emulation.setTouchEmulationEnabled", enabled=phone)

    def open(self, url):
        self.call("Page.navigate", url=url)
        self.wait(f"document.readyState === 'complete' && location.href === new URL({url!r}).href")

    def hold(self, pattern):
        """Requests whose URL matches wait until `release`."""
        self.call("Fetch.enable", patterns=[{"urlPattern": pattern}])

    def wait_for_held(self):
        deadline = time.monotonic() + TIMEOUT_S
        while not self.held:
            self.receive(deadline)

    def release(self, script=None):
        """Waits for a held request, and lets it and all later ones go on. With `script`, that is its reply."""
        self.wait_for_held()
        if script is not None:
            self.call("Fetch.fulfillRequest", requestId=self.held[0], responseCode=200,
                      responseHeaders=[{"name": "Content-Type", "value": "text/javascript; charset=utf-8"}],
                      body=base64.b64encode(script.encode()).decode())
        self.call("Fetch.disable")
        self.held.clear()

    def run(self, script):
        """The value of an expression in the page."""
        result = self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        if "exceptionDetails" in result:
            raise AssertionError(f"{script}: {result['exceptionDetails']}")
        return result["result"].get("value")

    def wait(self, script, timeout=TIMEOUT_S):
        """Waits until the expression is true; its value."""
        deadline = time.monotonic() + timeout
        while True:
            try:
                value = self.run(script)
            except AssertionError as error:
                if "navigated" not in str(error):  # The page may load itself again meanwhile.
                    raise
                value = None
            if value:
                return value
            if time.monotonic() > deadline:
                raise AssertionError(f"not true: {script}\n{self.run('document.body.innerText')}\n{self.problems}")
            time.sleep(0.05)

    def type(self, text):
        """Writes into the element that has the focus."""
        self.call("Input.insertText", text=text)

    def press(self, key, shift=False):
        code = {"Enter": 13, "Escape": 27, "Tab": 9}[key]
        parameters = {"key": key, "code": key, "windowsVirtualKeyCode": code, "modifiers": 8 if shift else 0}
        text = {"text": "\r"} if key == "Enter" else {}
        self.call("Input.dispatchKeyEvent", type="keyDown", **parameters, **text)
        self.call("Input.dispatchKeyEvent", type="keyUp", **parameters)

    def screenshot(self, path):
        with open(path, "wb") as file:
            file.write(base64.b64decode(self.call("Page.captureScreenshot", format="png")["data"]))
