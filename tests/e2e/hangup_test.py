"""SIGHUP asks for a reload, but a closed terminal ends the server, except under nohup."""

import os
import pathlib
import signal
import subprocess
import unittest

from cli_harness import BINARY, clean_environment, wait_until
from route_harness import FleetTest


class HangUpTest(FleetTest):
    def start(self, wrapper, *options):
        """Returns the window's end of the server's terminal."""
        keys, self.log = pathlib.Path(self.folder, "keys"), pathlib.Path(self.folder, "log")
        keys.write_text("ann\n")
        window, terminal = os.openpty()
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                ["setsid", "--ctty", *wrapper, BINARY, "serve", self.models["red"], *options, "--port", "0", "--kv-memory", "32M",
                 "--api-key-file", keys], stdin=terminal, stdout=log, stderr=log, env=clean_environment())
        self.addCleanup(self.process.wait)
        self.addCleanup(self.process.kill)
        self.addCleanup(os.close, terminal)
        wait_until(lambda: "ready on" in self.log.read_text(), "the start")
        return window

    def reload(self):
        before = self.log.read_text().count("were read again")
        self.process.send_signal(signal.SIGHUP)
        wait_until(lambda: self.log.read_text().count("were read again") > before, "the reload")

    def test_a_server_ends_with_its_terminal(self):
        for options in ((), (self.models["blue"],)):
            window = self.start(["env", "--default-signal=HUP"], *options)
            self.reload()
            os.close(window)
            self.assertEqual(self.process.wait(120), 0)

    def test_under_nohup_it_stays(self):
        os.close(self.start(["nohup"]))
        self.reload()
        self.reload()
        self.assertIsNone(self.process.poll())


if __name__ == "__main__":
    unittest.main()
