"""The folders of stored responses: the state folder, the cache folder of earlier releases, and --responses."""

import os
import pathlib
import shutil
import unittest

from cli_harness import clean_environment, wait_until
from server_harness import Server
from support.ports import free_port
from support.route_harness import FleetTest
from support.stored_turns import status, turn
from support.stores import Redis

CACHE, STATE = "cache/kvasir/kv", "state/kvasir/responses"


class ResponsePlacesTest(FleetTest):
    def automatic(self, *args, **variables):
        env = {**clean_environment(KVASIR_KV_DISK="auto", XDG_CACHE_HOME=f"{self.folder}/cache", XDG_STATE_HOME=f"{self.folder}/state"),
               **variables}
        return self.enterContext(Server(self.models["red"], *args, "--kv-memory", "32M", env={k: v for k, v in env.items() if v}))

    def holders(self):
        return {str(path.parent.relative_to(self.folder)) for path in pathlib.Path(self.folder).rglob("responses.db*")
                if b"Quillfeather" in path.read_bytes()}

    def test_responses_outlast_a_cleaned_cache(self):
        with self.automatic() as server:
            first = turn(server)
        shutil.rmtree(f"{self.folder}/cache")
        self.assertEqual((status(self.automatic(), first), self.holders()), (200, {STATE}))

    def test_a_service_uses_its_state_directory(self):
        turn(self.automatic(XDG_STATE_HOME=None, STATE_DIRECTORY=f"{self.folder}/unit:/elsewhere"))
        self.assertEqual(self.holders(), {"unit/responses"})

    def test_a_relative_state_folder_gets_no_responses_but_keeps_its_old_ones(self):
        old = turn(self.automatic())
        relative = self.automatic(XDG_STATE_HOME=os.path.relpath(f"{self.folder}/state"), HOME=f"{self.folder}/home")
        self.assertEqual((turn(relative)["store"], status(relative, old, "DELETE")), (True, 200))
        self.assertEqual(self.holders(), {f"home/.local/{STATE}"})

    def test_the_cache_folder_is_still_read_and_erased(self):
        for others in ([], [self.models["blue"]]):
            old = self.automatic(XDG_STATE_HOME="/dev/null")
            self.assertIn("stored responses stay in the cache folder", old.log_text())
            first, deleted = turn(old), turn(old)
            self.assertEqual(self.holders(), {CACHE})
            server = self.automatic(*others)
            self.assertTrue(turn(server, turn(server, first))["store"])
            self.assertEqual((status(server, deleted, "DELETE"), status(old, deleted), self.holders()), (200, 404, {CACHE, STATE}))
            self.assertEqual((server.post("/v1/kv/clear", {})["not_reached"], self.holders()), ([], set()))

    def test_responses_that_wait_in_the_cache_folder_reach_the_remote_store(self):
        with self.server("--kv-remote", f"redis://127.0.0.1:{free_port()}", disk=CACHE) as old:
            waiting = turn(old)
        remote = ("--kv-remote", f"redis://127.0.0.1:{self.enterContext(Redis()).port}")
        self.assertEqual(status(self.automatic(*remote), waiting), 200)
        other = self.server(*remote)
        wait_until(lambda: status(other, waiting) == 200 and not self.holders(), "the delivery")

    def test_a_named_folder_is_apart_from_kv_and_the_start_names_what_stays_behind(self):
        redis = self.enterContext(Redis())
        named = ("--responses", f"{self.folder}/named,1M")
        server = self.server(*named, "--kv-remote", f"redis://127.0.0.1:{redis.port}")
        first = turn(server)
        self.assertEqual((self.holders(), redis.cli("keys", "*:text").strip()), ({"named"}, ""))
        self.assertEqual(server.metrics()["kvasir_responses_limit_bytes"], 1 << 20)
        self.assertNotIn("responses remain", self.automatic(*named).log_text())
        turn(self.automatic())
        server = self.automatic(*named)
        self.assertIn(f"stored responses remain in {self.folder}/{STATE}", server.log_text())
        self.assertEqual(status(server, first), 200)

    def test_another_kv_disk_warns_of_the_responses_in_the_default_folder(self):
        server = self.automatic()
        turn(server)
        warning = f"warning: stored responses remain in {self.folder}/{STATE}"
        moved = ("--kv-disk", f"{self.folder}/moved,100M")
        for options in moved, ("--kv-disk", "off"), (*moved, "--responses", f"{self.folder}/named"):
            self.assertEqual(self.automatic(*options).log_text().count(warning), 1, options)
        self.assertNotIn(warning, self.automatic(*moved, "--responses", f"{self.folder}/{STATE}").log_text())
        server.post("/v1/kv/clear", {"all_salts": True})
        self.assertNotIn(warning, self.automatic(*moved).log_text())

    def test_a_size_for_the_default_cache_moves_nothing(self):
        first = turn(self.automatic())
        server = self.automatic("--kv-disk", "auto,20M")
        self.assertEqual((status(server, first), self.holders()), (200, {STATE}))
        self.assertIn(f"KV is kept in {self.folder}/{CACHE}", server.output() + server.log_text())
        self.assertNotIn("responses remain", server.log_text())
        self.assertEqual(server.metrics()["kvasir_responses_limit_bytes"], 1 << 30)
        limit = 'kvasir_store_limit_bytes{store="disk"}'
        self.assertEqual(server.wait_for_metric(limit, lambda value: value > 0), 20 << 20)


if __name__ == "__main__":
    unittest.main()
