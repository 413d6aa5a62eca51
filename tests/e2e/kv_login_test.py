"""A storage node's port, with its login and TLS, and servers that start while their stores are down."""

import json
import os
import socket
import subprocess
import unittest

from cli_harness import BINARY, ProgramTest, clean_environment, kvasir, make_certificate, need_program, wait_until
from support.clears import BLOCKS, PROMPT, block_files
from support.launcher import Service
from support.ports import free_port
from support.route_harness import FleetTest, story
from support.stores import Etcd, Redis, redis_cli

PASSWORD = "s3cret #word"
UP = 'kvasir_store_up{store="remote"}'


def listening_ports(process):
    lines = subprocess.run(["ss", "-Hltnp"], capture_output=True, text=True, check=True).stdout.splitlines()
    return sorted(int(line.split()[3].rsplit(":", 1)[1]) for line in lines if f"pid={process.pid}," in line)


class LoginTest(FleetTest, ProgramTest):
    def setUp(self):
        super().setUp()
        need_program("redis-cli")
        path = os.path.join(self.folder, "password")
        with open(path, "w", encoding="utf-8") as file:
            print(PASSWORD, file=file)
        self.login = ["--store-password-file", path]

    def node(self, port, *options, host="127.0.0.1"):
        node = self.enterContext(Service([BINARY, "store", "--listen", f"{host}:{port}", "--memory", "32M", *options], "\n",
                                         env=clean_environment()))
        self.assertIn("keeping KV", node.output().splitlines()[0])
        return node.process

    def save(self, server, prompt=PROMPT):
        self.cached(server, prompt)
        wait_until(lambda: self.found(server, prompt)["remote"] == len(prompt) // 16 * 16, "the saved prompt")

    @staticmethod
    def health(server):
        return server.request("GET", "/health")[2]["stores"]["remote"]

    def test_redis_cli_inspects_a_node_after_the_login(self):
        port, disk = free_port(), os.path.join(self.folder, "kv")
        node = self.node(port, "--disk", disk, *self.login)
        server = self.server("--kv-remote", f"node://:s3cret%20%23word@127.0.0.1:{port}")
        self.save(server)
        self.assertEqual((listening_ports(node), listening_ports(server.process)), ([port], [server.port]))
        self.assertEqual(server.metrics()['kvasir_store_transport{store="remote",transport="tcp"}'], 1)
        self.assertNotIn("s3cret", server.output() + server.log_text())
        self.assertIn("NOAUTH", redis_cli(port, "ping"))

        def ask(*words):
            return redis_cli(port, "-a", PASSWORD, *words)

        self.assertEqual(ask("ping"), "PONG")
        wait_until(lambda: "connected_clients:2" in ask("info"), "the end of the earlier connections")
        wait_until(lambda: int(ask("dbsize")) >= BLOCKS, "the tail")
        keys = ask("--scan").split()
        self.assertEqual((len(keys), int(ask("dbsize"))), (BLOCKS, BLOCKS))
        wait_until(lambda: len(block_files(disk)) == len(keys), "the files")
        self.assertEqual({os.path.join(disk, *key.split(":")) for key in keys}, set(block_files(disk)))
        self.assertTrue(ask("get", keys[0]).startswith("KVBLOCK"))
        self.assertEqual([ask(command, keys[0]) for command in ("exists", "unlink", "exists")], ["1", "1", "0"])
        self.assertEqual(len(block_files(disk)), len(keys) - 1)

        for options, wanted in (([f"node://127.0.0.1:{port}"], "--store-password-file"),
                                ([f"node://127.0.0.1:{free_port()},node://:no@127.0.0.1:{port}"], "WRONGPASS"),
                                ([f"redis://127.0.0.1:{port}", *self.login], "write node://")):
            refused = kvasir("serve", self.models["red"], "--port", "0", "--kv-memory", "32M", "--kv-remote", *options)
            self.assertEqual(refused.returncode, 1)
            self.assertIn(wanted, refused.stderr.decode())

    def test_tls_and_the_password_guard_both_ports_of_a_cluster(self):
        need_program("etcd")
        etcd, ports = self.enterContext(Etcd()), [free_port(), free_port()]
        certificate, key = make_certificate(self.folder, "localhost")
        for port in ports:
            self.node(port, "--etcd", etcd.url, "--tls-cert", certificate, "--tls-key", key, *self.login,
                      host="localhost")
        trust = ["--store-ca", certificate]

        def status(*options):
            return json.loads(self.works("cluster", "status", "--json", "--etcd", etcd.url, *options).stdout)["nodes"]

        wait_until(lambda: [node["state"] for node in status(*trust, *self.login)] == ["in use"] * 2, "the map")
        self.save(self.server("--kv-remote", etcd.url, *trust, *self.login))
        wait_until(lambda: all(node["numbers"] and node["numbers"]["connections"]["tls"] == 1
                               for node in status(*trust, *self.login)), "the transport")
        self.assertEqual(redis_cli(ports[0], "--tls", "--cacert", certificate, "-a", PASSWORD, "ping"), "PONG")
        self.assertEqual([node["numbers"] for node in status(*trust)], [None, None])
        drain = ["cluster", "drain", f"localhost:{ports[0]}", "--etcd", etcd.url, *trust]
        self.fails(*drain, "--store-password", "other", says="refuses the login")
        self.works(*drain, *self.login)
        for options, wanted in (([], "--store-tls"), (["--store-tls"], "certificate is not accepted")):
            server = self.server("--kv-remote", f"node://localhost:{ports[1]}", *self.login, *options)
            self.assertIn(wanted, self.health(server))
        self.assertNotIn("both sides use TLS", self.health(server))

    def test_a_node_has_an_ipv6_address(self):
        try:
            socket.create_server(("::1", 0), family=socket.AF_INET6).close()
        except OSError:
            self.skipTest("this machine has no IPv6")
        port = free_port()
        self.node(port, host="[::1]")
        self.save(self.server("--kv-remote", f"node://[::1]:{port}"))

    def test_a_server_starts_while_its_store_is_down_and_uses_it_later(self):
        for scheme, start in (("node", self.node), ("redis", lambda port: self.enterContext(Redis(port=port)))):
            with self.subTest(scheme=scheme):
                port = free_port()
                server = self.server("--kv-remote", f"{scheme}://127.0.0.1:{port}")
                self.assertEqual(self.cached(server, PROMPT), 0)
                self.assertEqual(server.metrics()[UP], 0)
                self.assertIn("Connection refused", self.health(server))
                self.assertIn("Connection refused", server.log_text())
                start(port)
                wait_until(lambda server=server: server.metrics()[UP] == 1, "the store")
                self.save(server, story("later"))

    def test_a_server_starts_while_etcd_or_a_whole_redis_cluster_is_down(self):
        for scheme in ("etcd", "redis-cluster"):
            with self.subTest(scheme=scheme):
                server = self.server("--kv-remote", f"{scheme}://127.0.0.1:{free_port()}")
                self.assertEqual(self.cached(server, PROMPT), 0)
                self.assertEqual(server.metrics()[UP], 0)
                self.assertNotEqual(self.health(server), "ok")
                self.assertIn("Connection refused", server.log_text())

    def test_a_setting_that_would_leave_a_node_open_is_an_error(self):
        store = ["store", "--listen", f"127.0.0.1:{free_port()}"]
        self.fails(*store, "--store-password-file", os.devnull, says="one line")
        self.fails(*store, env=clean_environment(KVASIR_STORE_PASSWORD=""), says="is empty")
        self.fails(*store, "--tls-cert", self.login[1], says="together")
        self.fails(*store, "--tls-cert", self.login[1], "--tls-key", self.login[1], says="not a PEM file")
        self.fails(*store, "--rdma", "none7", says="no RDMA device none7:1")

    def test_the_benchmark_fails_when_its_node_dies(self):
        port = free_port()
        node = self.node(port)
        with subprocess.Popen([BINARY, "bench", "store", "--kv-remote", f"node://127.0.0.1:{port}", "--block", "16K",
                               "--size", "4G", "-r", "1000"], stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                              text=True, env=clean_environment()) as bench:
            self.assertIn("travel over TCP", bench.stderr.readline())
            wait_until(lambda: int(redis_cli(port, "dbsize")) > 0, "the first block")
            node.kill()
            table, said = bench.communicate(timeout=120)
        self.assertEqual((bench.returncode, table), (1, ""))
        self.assertIn("the store has failed", said)


if __name__ == "__main__":
    unittest.main()
