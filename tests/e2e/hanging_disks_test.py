"""A disk that hangs costs only what is on it, and no erasure is confirmed that has not happened."""

import pathlib
import signal
import unittest

from cli_harness import ROOT, clean_environment, wait_until
from server_harness import Server
from support.route_harness import FleetTest, key
from support.stored_turns import status, turn
from support.stories import story

FILE_SYSTEM = f"{ROOT}/build/release/tests/libcluster_file_system.so"  # Build that target first.


def not_reached(server):
    return {place["address"] for place in server.post("/v1/kv/clear", {"all_salts": True}, timeout=120)["not_reached"]}


class HangingDisksTest(FleetTest):
    def setUp(self):
        super().setUp()
        self.disk = f"{self.folder}/disk"
        self.hang = pathlib.Path(f"{self.disk}.hangs")
        self.env = clean_environment(LD_PRELOAD=FILE_SYSTEM, KVASIR_TEST_HANG=self.disk, KVASIR_STORE_WAIT_MS="0",
                                     XDG_STATE_HOME=f"{self.folder}/state")

    def serve(self, *args):
        return self.enterContext(Server(self.models["red"], *args, "--kv-memory", "32M", "--ctx", "8192", "--threads", "1", env=self.env))

    def test_a_start_names_the_folder_and_goes_on_without_it(self):
        with self.serve("--kv-disk", f"{self.disk}/kv") as server:
            kept = turn(server)
        self.hang.touch()
        single = self.serve("--kv-disk", f"{self.disk}/kv")
        parent = self.serve(self.models["blue"], "--kv-disk", f"{self.disk}/kv")
        for server in (single, parent):
            self.assertIn(f"{self.disk}/kv: the disk does not answer", server.log_text())
            self.cached(server, story(1, 5), model="red")
            self.assertEqual((turn(server)["store"], status(server, kept)), (False, 503))
            self.assertIn("hangs", server.request("GET", f"/v1/responses/{kept['id']}")[2]["error"]["message"])
        self.hang.unlink()
        wait_until(lambda: status(single, kept) == 200, "the responses")

    def test_the_disk_of_the_models_delays_neither_a_removed_key_nor_a_stop(self):
        keys = pathlib.Path(self.folder, "keys")
        keys.write_text("'stays-1'\n'leaves-1'\n")
        server = self.serve("--api-key-file", keys, "--models-dir", self.disk)
        self.hang.touch()
        for count in range(2, 16):  # Each change takes turns of the loop, so the hang begins meanwhile.
            keys.write_text(f"'stays-1'\n'new-{count}'\n")
            wait_until(lambda count=count: server.request("GET", "/v1/models", headers=key(f"new-{count}"))[0] == 200, "the new key")
        self.assertEqual(server.request("GET", "/v1/models", headers=key("leaves-1"))[0], 401)
        self.assertEqual(server.kill(signal.SIGTERM), 0)

    def test_an_earlier_folder_that_hangs_costs_nothing(self):
        with self.serve("--kv-disk", f"{self.disk}/kv") as server:
            kept = turn(server)
        self.hang.touch()
        server = self.serve("--kv-disk", f"{self.folder}/new")
        self.assertEqual((turn(server)["store"], status(server, kept), not_reached(server)), (True, 404, set()))
        self.hang.unlink()

    def test_health_and_metrics_show_a_database_that_hangs(self):
        server = self.serve("--kv-disk", f"{self.folder}/kv", "--responses", f"{self.disk}/responses")
        kept = turn(server)
        self.hang.touch()
        self.assertEqual(server.wait_for_metric("kvasir_responses_up", lambda up: up == 0), 0)
        self.assertIn("responses", server.request("GET", "/health")[2]["stores"])
        self.hang.unlink()
        self.assertEqual((server.wait_for_metric("kvasir_responses_up", bool), status(server, kept)), (1, 200))


if __name__ == "__main__":
    unittest.main()
