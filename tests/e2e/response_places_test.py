"""Where stored responses are kept, and that earlier places are still read and erased after the options have changed."""

import os
import pathlib
import shutil
import signal
import unittest

from cli_harness import clean_environment, wait_until
from server_harness import Server
from support.ports import free_port
from support.route_harness import FleetTest
from support.stored_turns import status, turn
from support.stores import LASTING, Redis, StorageNode

CACHE, STATE = "cache/kvasir/kv", "state/kvasir/responses"


def clear(server):
    return server.post("/v1/kv/clear", {"all_salts": True})["not_reached"]


class PlacesTest(FleetTest):
    """All processes of a case run on one machine, and so have the same default folders."""

    def environment(self, **variables):
        env = clean_environment(KVASIR_KV_DISK="auto", XDG_CACHE_HOME=f"{self.folder}/cache", XDG_STATE_HOME=f"{self.folder}/state")
        return {name: value for name, value in (env | variables).items() if value}

    def automatic(self, *args, **variables):
        return self.enterContext(Server(self.models["red"], *args, "--kv-memory", "32M", "--threads", 1, env=self.environment(**variables)))

    def holders(self):
        return {str(path.parent.relative_to(self.folder)) for path in pathlib.Path(self.folder).rglob("responses.db*")
                if b"Quillfeather" in path.read_bytes()}


class FoldersTest(PlacesTest):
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
        remote = ("--kv-remote", f"redis://127.0.0.1:{self.enterContext(Redis(*LASTING)).port}")
        self.assertEqual(status(self.automatic(*remote), waiting), 200)
        other = self.server(*remote)
        wait_until(lambda: status(other, waiting) == 200 and not self.holders(), "the delivery")

    def test_a_named_folder_is_apart_from_kv(self):
        redis = self.enterContext(Redis(*LASTING))
        server = self.server("--responses", f"{self.folder}/named,1M", "--kv-remote", f"redis://127.0.0.1:{redis.port}")
        first = turn(server)
        self.assertEqual((self.holders(), redis.cli("keys", "*:text").strip()), ({"named"}, ""))
        self.assertEqual(server.metrics()["kvasir_responses_limit_bytes"], 1 << 20)
        redis.process.kill()
        self.assertEqual([status(server, first, method) for method in ("GET", "DELETE")], [200, 200])

    def test_a_conversation_outlasts_every_change_of_the_folder_and_is_erased_in_all(self):
        one, two, named = (f"{self.folder}/{name}" for name in ("one", "two", "named"))
        last, deleted = None, []
        for options in (), ("--kv-disk", one), ("--kv-disk", f"{two},100M"), ("--responses", named), ("--kv-disk", "auto"):
            with self.automatic(*options) as server:
                last = turn(server, last)
                deleted.append(turn(server))
        self.assertEqual(self.holders(), {STATE, "one", "two", "named"})
        with self.automatic("--kv-disk", "off") as server:
            self.assertEqual([status(server, each, "DELETE") for each in deleted], [200] * len(deleted))
            turn(server, last)
        with self.automatic("--kv-disk", one) as server:
            self.assertEqual({status(server, each) for each in deleted}, {404})
            self.assertEqual((status(server, last), clear(server), self.holders()), (200, [], set()))

    def test_the_folder_of_a_running_server_is_left_alone(self):
        with self.automatic("--kv-disk", f"{self.folder}/live") as live:
            kept = turn(live)
            other = self.automatic("--kv-disk", f"{self.folder}/other")
            self.assertEqual((status(other, kept), clear(other), status(live, kept)), (404, [], 200))

    def test_a_folder_that_was_away_for_one_start_is_found_again(self):
        folder = pathlib.Path(self.folder, "one")
        with self.automatic("--responses", folder) as server:
            first = turn(server)
        folder.rename(f"{folder}-away")
        self.automatic().kill()
        pathlib.Path(f"{folder}-away").rename(folder)
        self.assertEqual(status(self.automatic(), first), 200)

    def test_a_damaged_earlier_folder_is_reported(self):
        with self.automatic("--kv-disk", f"{self.folder}/one") as server:
            first = turn(server)
        pathlib.Path(self.folder, "one", "responses.db").write_bytes(b"x" * 4096)
        server = self.automatic("--responses", f"{self.folder}/named")
        self.assertEqual((status(server, first), status(server, first, "DELETE")), (503, 503))
        self.assertEqual([(place["address"], place["will_retry"]) for place in clear(server)], [(f"{self.folder}/one", False)])

    def test_a_size_for_the_default_cache_moves_nothing_and_the_quota_follows_the_free_space(self):
        first = turn(self.automatic())
        server = self.automatic("--kv-disk", "auto,20M")
        self.assertEqual((status(server, first), self.holders()), (200, {STATE}))
        self.assertIn(f"KV is kept in {self.folder}/{CACHE}", server.output() + server.log_text())
        quota = max(1 << 30, shutil.disk_usage(self.folder).free / 4)  # Other tests write meanwhile.
        self.assertAlmostEqual(server.wait_for_metric("kvasir_responses_limit_bytes", bool) / quota, 1, delta=0.3)
        limit = 'kvasir_store_limit_bytes{store="disk"}'
        self.assertEqual(server.wait_for_metric(limit, lambda value: value > 0), 20 << 20)

    def test_responses_from_before_the_store_key_are_erased_but_not_served(self):
        secret = pathlib.Path(self.folder, "key")
        secret.write_text("5a" * 32)
        node = self.enterContext(StorageNode(disk_in=self.folder))
        for options in (), ("--kv-remote", node.url):
            with self.automatic(*options) as plain:
                deleted, cleared = turn(plain), turn(plain)
            server = self.automatic(*options, "--store-key", secret)
            self.assertEqual((status(server, cleared), status(server, deleted, "DELETE")), (404, 200))
            with self.automatic(*options) as plain:
                self.assertEqual((status(plain, cleared), status(plain, deleted)), (200, 404))
            self.assertEqual((clear(server), self.holders()), ([], set()))


class RemoteStoresTest(PlacesTest):
    def test_redis_gets_responses_only_while_it_neither_evicts_nor_forgets(self):
        redis = self.enterContext(Redis(*LASTING))
        server = self.server("--kv-remote", f"redis://127.0.0.1:{redis.port}")
        made = [turn(server)]
        for harm, remedy in ((("config", "set", "maxmemory-policy", "volatile-lru"), ("config", "set", "maxmemory-policy", "noeviction")),
                             (("acl", "setuser", "default", "-info"), ("acl", "setuser", "default", "+info")),
                             (("config", "set", "appendonly", "no"), ("ping",))):
            redis.cli(*harm)
            made.append(turn(server, made[-1]))
            self.assertEqual(({status(server, each) for each in made}, len(redis.cli("keys", "*:text").split())), ({200}, 1), harm)
            redis.cli(*remedy)
        wait_until(lambda: "new stored responses stay on this server" in server.log_text(), "the log line")
        self.assertEqual((status(server, made[0], "DELETE"), redis.cli("keys", "*:text").strip()), (200, ""))

    def test_a_router_finds_responses_that_a_forgetful_redis_has_not_got(self):
        port = free_port()

        def start(name):
            return self.automatic("--kv-disk", "off", "--kv-remote", f"redis://127.0.0.1:{port}", XDG_STATE_HOME=f"{self.folder}/{name}")

        with start("a") as one, start("b") as two:
            waited = turn(one)  # Redis is still down.
            with Redis("--maxmemory-policy", "allkeys-lru", port=port) as redis:
                made = [waited, turn(one), turn(two)]
                wait_until(lambda: one.metrics()["kvasir_responses_up"] == 1, "the end of the outage")
                self.assertEqual(redis.cli("keys", "*:text").strip(), "")
        self.enterContext(Redis(port=port))
        one, two = start("a"), start("b")
        router = self.router(one.url, two.url)
        self.assertEqual({status(router, turn(router, each)) for each in made}, {200})
        self.assertEqual([status(router, made[0], method) for method in ("DELETE", "GET")], [200, 404])
        two.kill()
        self.assertEqual(status(self.router(one.url, two.url), made[2]), 503)

    def test_a_kept_response_obeys_another_servers_clear_before_redis_forgets_it(self):
        remote = ("--kv-remote", f"redis://127.0.0.1:{self.enterContext(Redis()).port}")
        one, two = (self.automatic(*remote, XDG_STATE_HOME=f"{self.folder}/{name}") for name in "ab")
        turn(one)
        self.assertEqual((len(self.holders()), clear(two)), (1, []))
        wait_until(lambda: not self.holders(), "the erasure on the other server's disk")

    def test_a_deletion_that_waits_beside_a_named_folder_outlasts_a_change_of_it(self):
        node = self.enterContext(StorageNode(disk_in=self.folder))
        made = turn(self.server("--kv-remote", node.url))
        with self.automatic("--kv-remote", node.url, "--responses", f"{self.folder}/one") as server:
            node.kill()
            self.assertIn(True, [place["will_retry"] for place in clear(server)])
        node.start()
        self.automatic("--kv-remote", node.url, "--responses", f"{self.folder}/two")
        other = self.server("--kv-remote", node.url)
        wait_until(lambda: status(other, made) == 404, "the erasure")

    def test_the_remote_store_is_still_read_and_erased_beside_a_named_folder(self):
        redis = self.enterContext(Redis(*LASTING))
        remote = ("--kv-remote", f"redis://127.0.0.1:{redis.port}")
        first, deleted = (turn(self.server(*remote)) for _ in range(2))
        server = self.server(*remote, "--responses", f"{self.folder}/named")
        self.assertEqual((status(server, turn(server, first)), status(server, deleted, "DELETE")), (200, 200))
        self.assertEqual(len(redis.cli("keys", "*:text").split()), 1)
        self.assertEqual((clear(server), redis.cli("keys", "*:text").strip(), self.holders()), ([], "", set()))
        redis.process.kill()
        self.assertEqual(status(server, {"id": "resp_" + "0" * 16}, "DELETE"), 503)

    def test_a_deletion_that_waits_only_in_memory_promises_no_retry(self):
        server = self.automatic("--kv-disk", "off", "--kv-remote", f"redis://127.0.0.1:{free_port()}", XDG_STATE_HOME="/dev/null")
        reply = server.request("DELETE", f"/v1/responses/{turn(server)['id']}")
        self.assertEqual((reply[0], "repeat it" in reply[2]["error"]["message"]), (503, True))

    def test_nodes_without_a_disk_keep_their_own_responses_across_restarts_and_new_options(self):
        nodes = [self.enterContext(StorageNode(env=self.environment())) for _ in range(2)]
        made = [turn(self.server("--kv-remote", node.url)) for node in nodes]
        self.assertEqual(len(self.holders()), 2)
        node, server = nodes[0], self.server("--kv-remote", nodes[0].url)
        for options in (), ("--disk", f"{self.folder}/disk"):
            node.kill(signal.SIGKILL)
            [folder] = pathlib.Path(self.folder, "state/kvasir/nodes").glob(f"{node.port}-*")
            folder.rename(f"{folder}0")  # As if the node had listened on another address.
            node.command += options
            node.start()
            wait_until(lambda: [status(server, each) for each in made] == [200, 404], "the node's response")
        self.assertEqual((clear(server), len(self.holders())), ([], 1))

    def test_a_node_without_any_folder_leaves_responses_on_their_server(self):
        node = self.enterContext(StorageNode(env=self.environment(XDG_STATE_HOME="/dev/null")))
        server = self.automatic("--kv-remote", node.url)
        self.assertEqual((status(server, turn(server)), self.holders()), (200, {STATE}))
        self.assertEqual((clear(server), self.holders()), ([], set()))


if __name__ == "__main__":
    unittest.main()
