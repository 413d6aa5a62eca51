"""SIGHUP asks for a reload, but a closed terminal ends the server, except under nohup."""

import os
import pathlib
import signal
import subprocess
import unittest

from cli_harness import BINARY, clean_environment, wait_until
from support.launcher import READY, Service
from support.route_harness import FleetTest


class HangUpTest(FleetTest):
    def start(self, wrapper, *options):
        """Returns the window's end of the server's terminal."""
        keys = pathlib.Path(self.folder, "keys")
        keys.write_text('"ann"\n')
        window, terminal = os.openpty()
        self.addCleanup(os.close, terminal)
        self.service = self.enterContext(Service(
            ["setsid", "--ctty", *wrapper, BINARY, "serve", self.models["red"], *options, "--port", "0", "--kv-memory", "32M",
             "--api-key-file", keys], READY, stdin=terminal, stderr=subprocess.STDOUT, env=clean_environment()))
        return window

    def reload(self):
        before = self.service.output().count("were read again")
        self.service.process.send_signal(signal.SIGHUP)
        wait_until(lambda: self.service.output().count("were read again") > before, "the reload")

    def test_a_server_ends_with_its_terminal(self):
        for options in ((), (self.models["blue"],)):
            window = self.start(["env", "--default-signal=HUP"], *options)
            self.reload()
            os.close(window)
            self.assertEqual(self.service.process.wait(120), 0)

    def test_under_nohup_it_stays(self):
        os.close(self.start(["nohup"]))
        self.reload()
        self.reload()
        self.assertIsNone(self.service.process.poll())


if __name__ == "__main__":
    unittest.main()
