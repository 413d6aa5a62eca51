"""`kvasir gateway` and `kvasir store --redis-port`. A real Redis judges the commands."""

import random
import re
import select
import signal
import socketserver
import ssl
import subprocess
import threading
import time
import types
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis
from cli_harness import ProgramTest, clean_environment, freeze, kvasir, make_certificate, process_file, wait_until
from support.cluster import Process
from support.gateway_harness import MIB, NIL, OK, Client, Gateways, encoded, metric
from support.ports import free_port
from support.repair_harness import call, digest, held, set_command


def value(seed, size):
    return (random.Random(seed).randbytes(min(size, 100_003)) * (size // 100_003 + 1))[:size]


class GatewayTest(ProgramTest):
    def setUp(self):
        self.all = self.enterContext(Gateways())

    def both_kinds(self, memory="16M", disk=True):
        self.all.add(memory, disk, joins=False)
        return self.all.gateway(), self.all.inside("--memory", memory, *["--disk", "./inside,2G"] * disk)

    def revive(self, node, gateway):
        """Restarts a node, and waits until the gateway has reached it."""
        node.kill()
        node.start()
        client = self.all.client(gateway)
        wait_until(lambda: client("EXISTS", "none") == b":0"
                   and (node is gateway or metric(gateway, f'gateway_node_up{{node="{node.url}"}}')), "the node's return")

    def stand_in(self, handler):
        """Returns the URL of a node that `handler` plays."""
        server = self.enterContext(socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler))
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever).start()
        self.addCleanup(server.shutdown)
        return f"node://127.0.0.1:{server.server_address[1]}"

    def files(self, node):
        return list(Path(self.all.folder, str(node.port)).glob("*/" + "?" * 64))

    def fill(self, client, seed=0):
        wanted = {key: NIL if (key + seed) % 3 == 0 else value(key + seed, 20_000 + key % 2 * seed) for key in range(60)}
        for key, data in wanted.items():
            self.assertIn(client("DEL", key) if data == NIL else client("SET", key, data), (OK, b":0", b":1"))
        return wanted

    def verify(self, client, wanted):
        self.assertEqual([key for key, data in wanted.items() if client("GET", key) != data], [])

    def real_redis(self):
        port = free_port()
        server = Process(self.all.folder, "redis", ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""], "Ready to")
        server.port = port
        self.addCleanup(server.kill)
        return server

    def test_a_random_pipeline_gets_the_replies_of_redis(self):
        rng = random.Random(1)
        keys = [b"", b"a", b"{x} \r\n\0\xff", b"k" * 5000]
        commands = [["CLIENT", "SETNAME", "test"], ["SELECT", 0], ["EXISTS", *range(1500)]]
        for seed in range(400):
            key, data = rng.choice(keys), value(seed, rng.choice([0, 1, 4095, 4096, 4097, 16385, MIB]))
            commands.append(rng.choice([
                ["SET", key, data], ["set", key, data, "ex", 9999], ["SET", key, data, "PX", 10**15], ["SET", key, data, "EX", 0],
                ["GET", key], ["get", key], ["GET", key], ["EXISTS", *rng.choices(keys, k=11)], ["DEL", key], ["UNLINK", key, "a"],
                ["PING", key]]))
        servers = [self.real_redis(), *self.both_kinds("256M")]
        for version in (2, 3):
            replies = []
            for client in map(self.all.client, servers):
                hello = client("HELLO", version)
                self.assertEqual(hello[hello.index(b"proto") + 1], b":%d" % version)
                client.socket.sendall(b"".join(encoded(*command) for command in commands))  # Before it reads anything.
                replies.append([client.read() for _ in commands])
            self.assertEqual([index for index, each in enumerate(zip(*replies)) if len(set(each)) > 1], [])

    def test_random_transactions_get_the_replies_of_redis(self):
        rng, keys, commands = random.Random(2), ["a", "b", "k" * 40_000], []
        for seed in range(900):
            key, data = rng.choice(keys), value(seed, rng.choice([0, 1, 4096, 4097, 70_000]))
            usual = [["MULTI"], ["multi"], ["EXEC"], ["SET", key, data], ["SETEX", key, 9999, data], ["psetex", key, 10**9, data],
                     ["GET", key], ["MGET", *rng.choices(keys, k=3), "none"], ["DEL", key], ["EXISTS", *keys], ["PING"], ["SELECT", 0]]
            rare = [["DISCARD"], ["NOSUCH", data], ["GET"], ["MGET"], ["SETEX", key, data], ["MULTI", 1], ["EXEC", 1],
                    ["SETEX", key, 0, data], ["PSETEX", key, -1, data], ["SETEX", key, "x", data], ["SET", key, data, "EX"]]
            commands.append(rng.choice(usual * 5 + rare))
        commands += [["EXEC"], ["MGET", *keys]]

        def without_wording(reply):
            return re.sub(rb"unknown command.*", b"", reply).replace(b"of: ERR", b"of:") \
                if isinstance(reply, bytes) and reply.startswith((b"-ERR ", b"-EXECABORT ")) else reply
        servers = [self.real_redis(), *self.both_kinds("64M", disk=False)]
        for version in (2, 3):
            replies = []
            for client in map(self.all.client, servers):
                client("HELLO", version)
                replies.append([without_wording(client(*command)) for command in commands])
            self.assertIn(b"-EXECABORT Transaction discarded because of previous errors.", replies[0])
            self.assertEqual([index for index, (judge, *own) in enumerate(zip(*replies)) if own != [judge] * 2], [])

    def test_the_default_pipeline_of_redis_py(self):
        for server in self.both_kinds(disk=False):
            client = self.enterContext(redis.Redis("127.0.0.1", server.port, socket_timeout=120))
            client.set("a", 1)
            self.assertEqual(client.pipeline().set("p", 1).delete("a").execute(), [True, 1])
            for unserved in (lambda pipe: pipe.incr("n"), lambda pipe: pipe.set("n", 1, nx=True), lambda pipe: pipe.select(1)):
                self.assertRaises(redis.ResponseError, unserved(client.pipeline().set("a", 2).delete("p")).execute)
                self.assertEqual(client.mget("a", "p"), [None, b"1"])
            client.pipeline().execute_command("SETEX", "long", 1000, "v").psetex("short", 1, bytes(MIB)).execute()
            wait_until(lambda client=client: client.mget("long", "short") == [b"v", None], "the expiry")

    def test_a_transaction_runs_whole_after_exec_and_not_at_all_without(self):
        for server in self.both_kinds(disk=False):
            other, unfinished, gone = [self.all.client(server) for _ in range(3)]
            other("SET", "large", bytes(4 * MIB))
            self.assertEqual([unfinished("MULTI"), unfinished("SET", "never", 1)], [OK, b"+QUEUED"])
            unfinished.close()
            for words in (["MULTI"], *[["GET", "large"]] * 20, ["SET", "last", 1]):
                gone(*words)
            gone.socket.sendall(encoded("EXEC"))
            gone.close()
            wait_until(lambda other=other: other("MGET", "never", "last") == [NIL, b"1"], "the transaction's end")

    def test_a_transaction_of_large_values_or_many_words_is_bounded(self):
        client = self.all.client(self.all.inside("--memory", "16M"))
        for words, count in ((["SET", "k", bytes(MIB)], 20), (["SET", "k", bytes(4000)], 5000)):
            client.socket.sendall(encoded("MULTI") + encoded(*words) * count)
            errors = {client.read() for _ in range(1 + count)} - {OK, b"+QUEUED"}
            self.assertRegex(b"".join(errors), b"^-ERR the limit is .* for a transaction; split it$")
            self.assertIn(b"-EXECABORT", client("EXEC"))
            self.assertEqual(client("GET", "k"), NIL)

    def test_an_unfinished_value_evicts_nothing(self):
        inside = self.all.inside("--memory", "64M")
        client, sender = self.all.client(inside), self.all.client(inside)
        self.assertEqual({client("SET", key, bytes(MIB // 2)) for key in range(100)}, {OK})
        sender.begin_set("large", 63 * MIB, sent=32 * MIB)
        self.assertEqual(client("EXISTS", *range(100)), b":100")
        sender.socket.sendall(bytes(31 * MIB) + b"\r\n")
        self.assertEqual(sender.read(), OK)

    def test_slow_senders_give_way_and_stay_connected(self):
        for server, sizes in zip(self.both_kinds("64M", disk=False), ([512 * MIB - 8192] * 2, [63 * MIB])):
            client, senders = self.all.client(server), [self.all.client(server) for _ in sizes]
            for sender, size in zip(senders, sizes):
                sender("HELLO", 3)
                sender.begin_set("slow", size, sent=16 * MIB)
            self.assertEqual([client("SET", "k", "v"), client("GET", "k"), metric(server, "gateway_slow_clients_total")], [OK, b"v", 0])
            self.assertEqual([client("SET", "k", bytes(8 * MIB)), client("GET", "k") == bytes(8 * MIB)], [OK, True])
            index = [each.socket for each in senders].index(select.select([each.socket for each in senders], [], [])[0][0])
            self.assertIn(b"too slow", senders[index].read())
            senders[index].socket.sendall(bytes(sizes[index] - 16 * MIB))
            senders[index].socket.sendall(b"\r\n")
            self.assertEqual(senders[index]("EXISTS", "slow"), b":0")

    def test_an_idle_transaction_gives_way(self):
        inside = self.all.inside("--memory", "16M")
        idle, client = self.all.client(inside), self.all.client(inside)
        self.assertEqual([idle("MULTI"), idle("SET", "idle", bytes(15 * MIB)), client("SET", "k", bytes(8 * MIB))], [OK, b"+QUEUED", OK])
        self.assertEqual(idle("DEL", "k"), b"+QUEUED")
        self.assertRegex(idle("EXEC"), b"^-EXECABORT .*too slow")
        self.assertEqual([idle("EXISTS", "idle"), idle("EXISTS", "k")], [b":0", b":1"])

    def test_a_transaction_whose_replies_are_unread_gives_way_and_ends(self):
        inside = self.all.inside("--memory", "32M")
        slow, client = self.all.client(inside), self.all.client(inside)
        for words in (["MULTI"], ["SET", "first", 1], *[["ECHO", bytes(MIB // 2)]] * 60, ["SET", "last", 1]):
            slow(*words)
        slow.socket.sendall(encoded("EXEC"))
        wait_until(lambda: client("GET", "first") == b"1", "the transaction's start")
        self.assertEqual(client("SET", "k", bytes(24 * MIB)), OK)
        wait_until(lambda: client("GET", "last") == b"1" and metric(inside, "gateway_slow_clients_total") == 1, "the transaction's end")

    def test_slow_readers_give_way(self):
        for server, reader_count in zip(self.both_kinds("64M", disk=False), (17, 1)):
            client = self.all.client(server)
            self.assertEqual(client("SET", "large", bytes(60 * MIB)), OK)
            readers = [self.all.client(server).socket for _ in range(reader_count)]
            for reader in readers:
                reader.sendall(encoded("GET", "large"))
            deadline = time.monotonic() + 120
            while metric(server, "gateway_hits_total") < reader_count:
                self.assertLess(time.monotonic(), deadline, "not all readers are served")
                for reader in select.select(readers, [], [], 1)[0]:
                    reader.recv(4096)  # Too much for a stall.
            self.assertEqual(client("SET", "k", bytes(8 * MIB)), OK)
            wait_until(lambda server=server: metric(server, "gateway_slow_clients_total") > 0, "the count")

    def test_errors_name_their_cause_and_keep_the_connection(self):
        for server in self.both_kinds():
            client = self.all.client(server)
            self.assertEqual(subprocess.check_output(["redis-cli", "-p", str(server.port), "set", "k", "kept"]), b"OK\n")
            for says, *words in ((b"FLUSHALL", "FLUSHALL"), (b"KV.DROP", "KV.DROP", digest(1)), (b"NX", "SET", "k", bytes(MIB), "NX"),
                                 (b"MSET", "MSET", "k", bytes(MIB), "l", bytes(MIB)), (b"CLIENT.KILL", "CLIENT", "KILL"),
                                 (b"wrong number of arguments for 'get'", "GET"), (b"SELECT", "SELECT", 1), (b"NOPROTO", "HELLO", 4), (b"A??B", "a\r\nb"),
                                 (b"--memory|limit", "SET", "k", bytes(17 * MIB))):
                self.assertRegex(client(*words), b"^-.*(%s)" % says.replace(b"?", rb"\?"))
                self.assertEqual(client("GET", "k"), b"kept")
            self.assertEqual(client("SET", "k", "short", "PX", 1), OK)
            wait_until(lambda: client("GET", "k") == NIL, "the expiry")
            self.assertEqual(server.kill(signal.SIGTERM), 0)

    def test_a_typed_line_stores_no_quotes(self):
        for server in self.both_kinds(disk=False):
            for value_typed, reply in ((b"plain", OK), (b'"text"', b"-ERR for quotes"), (b"'text'", b"-ERR for quotes")):
                client = self.all.client(server)
                client.socket.sendall(b"SET k %s\r\n" % value_typed)
                self.assertIn(reply, client.read())
            self.assertEqual(self.all.client(server)("GET", "k"), b"plain")

    def test_an_error_tells_an_empty_cluster_from_an_etcd_that_is_down(self):
        for url, says in ((self.all.etcd.url, b"lists no storage node"), (f"etcd://127.0.0.1:{free_port()}", b"Connection refused")):
            self.assertIn(says, self.all.client(self.all.gateway(url=url))("GET", "k"))

    def test_the_largest_value_comes_back_and_a_larger_one_is_refused_before_it_is_sent(self):
        self.all.add("600M", disk=False, joins=False)
        gateway = self.all.gateway()
        client, data = self.all.client(gateway), value(0, 512 * MIB)
        client.socket.sendall(b"PING\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % len(data))
        client.socket.sendall(data)
        client.socket.sendall(b"\r\n")
        self.assertEqual([client.read(), client.read()], [b"+PONG", OK])
        self.assertTrue(client("GET", "k") == data)
        client.socket.sendall(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % (len(data) + 1))
        self.assertIn(b"the limit is 512 MiB", client.read())
        self.assertLess(int(re.search(r"VmHWM:\s*(\d+)", process_file(gateway.process.pid, "status"))[1]), 600 * 1024)

    def test_eight_clients_keep_five_times_the_memory_across_a_kill(self):
        gateway, inside = self.both_kinds()
        for server, node in ((gateway, self.all.live[0]), (inside, inside)):
            with ThreadPoolExecutor(8) as pool:
                self.assertEqual(set(pool.map(lambda key: self.all.client(server)("SET", key, value(key, 3 * MIB)), range(27))), {OK})
                self.revive(node, server)
                self.assertTrue(all(pool.map(lambda key: self.all.client(server)("GET", key) == value(key, 3 * MIB), range(27))))

    def test_writers_of_one_key_read_whole_values(self):
        for _ in range(3):
            self.all.add(joins=False)
        gateways = [self.all.gateway("--copies", 2) for _ in range(2)]
        values = [value(seed, 50_000 + seed % 3) for seed in range(8)]

        def work(number):
            client = self.all.client(gateways[number % 2])
            return all(client("SET", "k", values[number]) == OK and client("GET", "k") in values for _ in range(30))
        with ThreadPoolExecutor(8) as pool:
            self.assertTrue(all(pool.map(work, range(8))))

    def test_reads_count_as_uses(self):
        for client in map(self.all.client, self.both_kinds(disk=False)):
            for key in range(40):
                client("SET", key, bytes(MIB))
                client("GET", 0)
                client("EXISTS", 1)
            self.assertEqual([client("EXISTS", key) for key in range(3)], [b":1", b":1", b":0"])

    def test_a_node_replaces_a_block_and_reads_its_size_from_the_disk(self):
        node, key = self.all.add(joins=False), f"{digest(1)}:{digest(2)}"
        block = set_command(key, 1, size=5024)[-1]
        call(node, ("SET", key, block), ("SET", key, other := block[:-5] + b"other"))
        node.kill(signal.SIGTERM)
        node.start()
        client = self.all.client(node)
        client.socket.sendall(b"".join(encoded(verb, key) for verb in ("EXISTS", "STRLEN", "GET")))
        self.assertEqual([client.read() for _ in range(3)], [b":1", b":9120", other])

    def test_a_listed_node_that_was_away_brings_no_earlier_value_back(self):
        first, second, third = [self.all.add(joins=False) for _ in range(3)]
        gateway = self.all.gateway("--copies", 2)
        writer, reader = self.all.client(gateway), self.all.client(other := self.all.gateway())
        self.fill(writer)
        freeze(first.process)
        wanted = self.fill(writer, seed=1)
        self.assertEqual(metric(gateway, f'gateway_node_up{{node="{first.url}"}}'), 0)
        for node in (first, second, third):
            node.kill()
        self.revive(first, other)
        self.revive(second, other)
        self.verify(reader, wanted)
        second.kill()  # The reads have repaired the first node.
        self.verify(reader, wanted)

    def test_a_cluster_keeps_the_copies_of_values_and_its_own_setting(self):
        nodes = [self.all.add() for _ in range(3)]
        self.all.settle()
        client = self.all.client(self.all.gateway("--copies", 2, url=self.all.etcd.url))
        self.fill(client)
        wanted = self.fill(client, seed=1)
        self.all.drain(nodes[0])
        self.all.settle()
        self.assertEqual([len(self.files(node)) for node in nodes[1:]], [40, 40])
        self.assertEqual(self.all.status()["copies"], 1)
        self.all.kill(nodes[1])
        self.verify(client, wanted)

    def test_namespaces_keys_and_blocks_are_apart(self):
        node, block = self.all.add(joins=False), f"{digest(1)}:{digest(2)}"
        call(node, set_command(block, 1))
        Path(self.all.folder, "key").write_text(digest(3))
        clients = [self.all.client(self.all.gateway(*options)) for options in ([], ["--namespace", "b"], ["--store-key", "key"])]
        for number, client in enumerate(clients):
            self.assertEqual([client("GET", block), client("DEL", block), client("SET", block, f"text {number}")], [NIL, b":0", OK])
        self.assertEqual([client("GET", block) for client in clients], [b"text 0", b"text 1", b"text 2"])
        self.assertEqual(held(node, [block]), {block})
        self.assertCountEqual(re.findall(rb"text \d", b"".join(map(Path.read_bytes, self.files(node)))), [b"text 0", b"text 1"])

    def test_a_damaged_copy_is_replaced_or_missing(self):
        nodes = [self.all.add(joins=False) for _ in range(2)]
        Path(self.all.folder, "key").write_text(digest(3))
        for options in ([], ["--store-key", "key"]):
            client = self.all.client(gateway := self.all.gateway("--copies", 2, *options))
            wanted = self.fill(client)
            for damaged in (nodes[:1], nodes):
                for node in damaged:
                    node.kill()
                    for path in self.files(node):
                        path.write_bytes(path.read_bytes()[:5000] + b"damaged" + path.read_bytes()[5007:])
                    self.revive(node, gateway)
                self.verify(client, dict.fromkeys(wanted, NIL) if damaged == nodes else wanted)

    def test_errors_for_the_resp_client_are_as_long_as_good_replies(self):
        node = self.all.add(joins=False)
        gateway = self.all.gateway()
        asker, getter, other = [self.all.client(gateway) for _ in range(3)]
        self.assertEqual([asker("SET", "k", bytes(MIB)), asker("EXISTS", "k"), other("DEL", "k")], [OK, b":1", b":1"])
        self.assertRegex(getter("GET", "k"), rb"^-.{7}$")
        self.assertEqual(getter("GET", "k"), NIL)
        node.kill()
        self.assertEqual([asker("SET", "k", bytes(MIB)), asker("EXISTS", "k"), asker("DEL", "k")], [b"-NO", b"-N", b"-N"])
        other("HELLO", 3)
        self.assertIn(b"%d cannot be used" % node.port, other("SET", "k", "v"))
        self.assertEqual(metric(gateway, "gateway_failed_commands_total"), 5)
        self.assertIn(b"cannot be used", other("MGET", "k", "l"))
        node.start()
        wait_until(lambda: asker("SET", "k", "v") == OK, "the node's return")

    def test_a_failed_node_is_probed_but_gets_no_commands(self):
        asked, works = [], threading.Event()

        class FailingNode(socketserver.StreamRequestHandler):
            def handle(self):
                self.input, self.read = self.rfile, types.MethodType(Client.read, self)
                while words := self.read():
                    asked.append(words[1])
                    self.wfile.write(b"+0 0 -1 0\r\n" if words[0] == b"KV.HELLO" or works.is_set() else b"-ERR broken\r\n")
        url = self.stand_in(FailingNode)
        gateway = self.all.gateway(url=f"{url},{self.all.add(joins=False).url}")
        client, up = self.all.client(gateway), f'gateway_node_up{{node="{url}"}}'
        wait_until(lambda: "broken" in gateway.text(), "the first probe")
        probes = set(asked)
        self.verify(client, self.fill(client))
        self.assertEqual([set(asked), metric(gateway, up)], [probes, 0])
        works.set()
        wait_until(lambda: metric(gateway, up) == 1, "the next probe")
        self.assertEqual(client("GET", "none"), NIL)
        self.assertEqual(len(set(asked) - probes), 1)

    def test_the_only_node_is_used_as_soon_as_it_is_back(self):
        node = self.all.add(joins=False)
        client = self.all.client(self.all.gateway())
        node.kill()
        self.assertEqual(client("SET", "k", "v"), b"-NO")
        node.start()
        self.assertEqual(client("SET", "k", "v"), OK)

    def test_password_and_tls(self):
        certificate, key = make_certificate(self.all.folder, "localhost")
        password = Path(self.all.folder, "password")
        password.write_text("old")
        options = self.all.node_options = ["--store-password-file", "password", "--tls-cert", certificate, "--tls-key", key]
        self.all.add(joins=False)
        tls = ssl.create_default_context(cafile=certificate)
        clients = [self.all.client(each, tls) for each in (self.all.gateway(*options, "--store-ca", certificate), self.all.inside(*options))]
        for client in clients:
            self.assertIn(b"-WRONGPASS", client("AUTH", "wrong"))
            for words in (["SET", "k", bytes(MIB)], ["SET", "k", "v"], ["GET", "k"], ["DEL", "k"], ["HELLO", 3], ["INFO"]):
                self.assertIn(b"-NOAUTH", client(*words))
            self.assertIn(b"proto", client("HELLO", 3, "AUTH", "default", "old", "SETNAME", "test"))
            self.assertEqual(client("SET", "k", value(0, MIB)), OK)
        password.write_text("new")
        for client in clients:
            wait_until(lambda: b"-NOAUTH" in client("PING"), "the new password")
            self.assertEqual(client("AUTH", "new"), OK)
            wait_until(lambda: client("GET", "k") == value(0, MIB), "the node's new password")

    def test_the_daily_cap_on_writes(self):
        for cap, written in ((2, 7), (0, 50)):
            node = self.all.inside("--memory", "16M", "--disk", f"./{cap},4M", "--disk-writes-per-day", cap)
            client = self.all.client(node)
            self.assertEqual({client("SET", key, bytes(MIB)) for key in range(50)}, {OK})
            wait_until(lambda: metric(node, "node_disk_written_bytes_total") == written * (MIB + 8192), "the writes")
            wait_until(lambda: ("limit for today" in node.text()) == (cap != 0), "the message")

    def test_wrong_options(self):
        node = self.all.add(joins=False)
        self.fails("gateway", says="URL")
        self.fails("gateway", node.url.replace("node", "redis"), says="node://HOST:PORT")
        self.fails("gateway", node.url, "--listen", f"127.0.0.1:{node.port}", says="--listen")
        # The variable is the node's, so its wrong value is not even read.
        done = kvasir("gateway", node.url, "--copies", "2", env=clean_environment(KVASIR_LISTEN="no:port"))
        self.assertEqual(done.returncode, 2)
        self.assertRegex(done.stderr.decode(), r"\A.* KVASIR_LISTEN: this setting is ignored.*\nkvasir: .*--copies 2.*\n\Z")
        self.fails("store", "--listen", f"127.0.0.1:{free_port()}", "--redis-port", str(free_port()), "--etcd", self.all.etcd.url,
                   says="kvasir gateway")


if __name__ == "__main__":
    unittest.main()
