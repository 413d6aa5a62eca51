"""Every secret of a running fleet is changed by the steps of docs/OPERATIONS.md, while clients use it."""

import contextlib
import json
import os
import signal
import subprocess
import tempfile
import threading
import unittest

from cli_harness import ProgramTest, make_certificate, need_program, wait_until
from support.launcher import Service
from support.ports import free_port
from support.route_harness import ANSWERS, FleetTest, key, story
from support.stores import Etcd, Redis, StorageNode, redis_cli


class SecretsTest(FleetTest, ProgramTest):
    def path(self, name):
        return os.path.join(self.folder, name)

    def write(self, name, *lines):
        with open(self.path("new"), "w", encoding="utf-8") as file:
            file.write("".join(line + "\n" for line in lines))
        os.replace(self.path("new"), self.path(name))
        return self.path(name)

    def change(self, readers, *files, logged="were read again"):
        """Writes files, each given as its name and its lines, and waits until the processes have logged that."""
        before = [reader.log_text().count(logged) for reader in readers]
        for file in files:
            self.write(*file)
        wait_until(lambda: all(reader.log_text().count(logged) > count for reader, count in zip(readers, before, strict=True)),
                   f"{logged!r} after {files[0][0]}")

    def certificate(self):
        """The texts of a new certificate, which is its own authority, and of its key."""
        os.makedirs(self.path("made"), exist_ok=True)
        texts = []
        for path in make_certificate(self.path("made"), "localhost"):
            with open(path, encoding="utf-8") as file:
                texts.append(file.read())
        return texts

    def load(self, router):
        """Sends requests with self.client_key until the test ends. Returns a function that waits for a few more."""
        results, stop = [], threading.Event()

        def client():
            while not stop.wait(0.02):
                body = {"messages": [{"role": "user", "content": f"Question {len(results)}, long enough for a block."}]}
                try:
                    status, _, reply = router.request("POST", "/v1/chat/completions", body, key(self.client_key))
                    results.append(reply["choices"][0]["message"]["content"] if status == 200 else reply)
                except OSError as error:
                    results.append(error)

        def go_on():
            count = len(results)
            wait_until(lambda: len(results) > count + 2, "more answers")
            self.assertEqual([result for result in results if result != ANSWERS["red"]], [])

        thread = threading.Thread(target=client)
        thread.start()
        self.addCleanup(thread.join)
        self.addCleanup(stop.set)
        return go_on

    def shares_kv(self, writer, reader, who, tag):
        self.cached(writer, story(tag), who)
        wait_until(lambda: self.cached(writer, story(tag), who) and self.found(reader, story(tag), who)["remote"] > 300, tag)

    def test_no_request_fails_while_every_secret_changes(self):
        need_program("etcd")
        etcd = self.enterContext(Etcd())
        (old_certificate, old_key), (new_certificate, new_key) = self.certificate(), self.certificate()
        password = ("--store-password-file", self.write("password", "old-word"))
        trust = ("--store-ca", self.write("ca.pem", old_certificate))
        tls = ("--tls-cert", self.write("node.pem", old_certificate), "--tls-key", self.write("node.key", old_key))
        nodes = [self.enterContext(StorageNode("--etcd", etcd.url, *password, *tls, host="localhost")) for _ in range(2)]
        self.write("server.keys", "'inner-1' name=router")

        def serve(store_key):
            return self.server("--kv-remote", etcd.url, *password, *trust, "--api-key-file", self.path("server.keys"),
                               "--store-key", self.write("store.key", store_key * 32))

        servers = [serve("aa"), serve("aa")]
        router = self.router("--engines", self.write("engines", *(f"{server.url} inner-1" for server in servers)),
                             "--api-key-file", self.write("router.keys", "'outer-1' name=alice"))
        self.client_key = "outer-1"
        go_on = self.load(router)
        go_on()

        self.change([router], ("router.keys", "'outer-1' name=alice", "'outer-2' name=alice"))
        self.client_key = "outer-2"
        go_on()
        self.change([router], ("router.keys", "'outer-2' name=alice"))
        self.assertEqual(router.request("GET", "/v1/models", headers=key("outer-1"))[0], 401)

        self.change(servers, ("server.keys", "'inner-1' name=router", "'inner-2' name=router"))
        self.change([router], ("engines", *(f"{server.url} inner-2" for server in servers)), logged="in the list")
        go_on()
        self.change(servers, ("server.keys", "'inner-2' name=router"))

        self.change(servers, ("ca.pem", old_certificate, new_certificate))
        self.change(nodes, ("node.pem", new_certificate), logged="stay as they are")  # Its key is still the old one.
        go_on()
        self.change(nodes, ("node.key", new_key))
        self.change(servers, ("ca.pem", new_certificate))

        self.change(nodes + servers, ("password", "old-word", "new-word"))
        go_on()
        self.change(nodes + servers, ("password", "new-word"))
        self.shares_kv(*servers, "inner-2", "password")
        self.assertEqual([redis_cli(nodes[0].port, "--tls", "--cacert", trust[1], "-a", word, "ping") == "PONG"
                          for word in ("old-word", "new-word")], [False, True])
        status = json.loads(self.works("cluster", "status", "--json", "--etcd", etcd.url, *password, *trust).stdout)
        self.assertEqual([node["numbers"] is not None for node in status["nodes"]], [True, True])

        for index, old in enumerate(servers):
            servers[index] = serve("bb")
            self.change([router], ("engines", *(f"{server.url} inner-2" for server in servers)), logged="in the list")
            old.terminate()
            self.assertEqual(old.process.wait(), 0)
            go_on()
        self.shares_kv(*servers, "inner-2", "key")
        for process in (*nodes, *servers):
            process.process.send_signal(signal.SIGHUP)
        go_on()
        self.assertEqual([process.process.poll() for process in (*nodes, *servers)], [None] * 4)

    def test_redis_and_etcd_get_the_new_certificate_of_their_client(self):
        (own, own_key), (old, old_key), (new, new_key) = (self.certificate() for _ in range(3))
        ca, ca_key, trusted = self.write("ca.pem", own), self.write("ca.key", own_key), self.write("trusted.pem", old)
        client, client_key = self.write("client.pem", old), self.write("client.key", old_key)
        redis_port, etcd_port, peer = free_port(), free_port(), f"http://127.0.0.1:{free_port()}"

        def start_stores(stack):
            stack.enter_context(Redis("--tls-port", str(redis_port), "--tls-cert-file", ca, "--tls-key-file", ca_key,
                                      "--tls-ca-cert-file", trusted))
            stack.enter_context(Service(
                ["etcd", "--data-dir", stack.enter_context(tempfile.TemporaryDirectory()), "--listen-peer-urls", peer,
                 "--listen-client-urls", f"https://127.0.0.1:{etcd_port}", "--advertise-client-urls", f"https://localhost:{etcd_port}",
                 "--cert-file", ca, "--key-file", ca_key, "--trusted-ca-file", trusted, "--client-cert-auth",
                 "--heartbeat-interval", "20", "--election-timeout", "200"]))

        def wait_until_known(server):
            wait_until(lambda: server.request("GET", "/health")[2]["stores"]["remote"] == "ok", "Redis")
            wait_until(lambda: server.url in str(router.request("GET", "/servers")[2]), "the server in etcd")

        etcd = ("--etcd", f"etcds://localhost:{etcd_port}", "--etcd-ca", ca, "--etcd-cert", client, "--etcd-key", client_key)
        redis = ("--kv-remote", f"rediss://localhost:{redis_port}", "--store-ca", ca, "--store-client-cert", client,
                 "--store-client-key", client_key)
        with contextlib.ExitStack() as stack:
            start_stores(stack)
            first, router = self.server(*etcd, *redis), self.router(*etcd)
            wait_until_known(first)
            self.change([first, router], ("client.pem", new), logged="stay as they are")  # Its key is still the old one.
            self.change([first, router], ("client.key", new_key), logged="etcd were read again")
        self.write("trusted.pem", new)
        start_stores(self.enterContext(contextlib.ExitStack()))
        second = self.server(*etcd, *redis)
        wait_until_known(second)
        self.shares_kv(first, second, None, "certificate")

    def test_a_password_that_is_commented_out_is_not_accepted(self):
        for lines in (("#old", "new"), ("new", "# old")):
            self.fails("store", "--listen", f"127.0.0.1:{free_port()}", "--store-password-file", self.write("password", *lines),
                       says="no comment")

    def test_a_server_starts_if_any_store_accepts_it(self):
        nodes = [self.enterContext(StorageNode("--store-password-file", self.write(word, word))) for word in ("old", "new")]
        server = self.server("--kv-remote", ",".join(f"node://localhost:{node.port}" for node in nodes), "--store-password", "old")
        wait_until(lambda: "WRONGPASS" in server.log_text(), "the refusal in the log")
        self.change(nodes[1:], ("new", "new", "old"))
        wait_until(lambda: server.request("GET", "/health")[2]["stores"]["remote"] == "ok", "both nodes")

    def test_an_expired_certificate_gets_a_warning_and_replaces_no_other(self):
        certificate, private_key = self.certificate()
        files = ("--tls-cert", self.write("node.pem", certificate), "--tls-key", self.write("node.key", private_key))
        node = self.enterContext(StorageNode(*files))
        expired = subprocess.run(["openssl", "x509", "-in", files[1], "-signkey", files[3], "-days", "-1"],
                                 capture_output=True, text=True, check=True).stdout
        self.change([node], ("node.pem", expired), logged="has expired")
        self.assertEqual(redis_cli(node.port, "--tls", "--cacert", self.write("ca.pem", certificate), "ping"), "PONG")
        self.assertIn("warning: " + files[1] + " has expired", self.enterContext(StorageNode(*files)).log_text())


if __name__ == "__main__":
    unittest.main()
