"""A cluster can be upgraded one process at a time.

A record has what two servers said to a node, that node's folder, and what it said to another node while it drained.
Today's node opens every such folder once its responses are imported, and gets the commands of 0.14.0.
"""

import contextlib
import json
import re
import signal
import tempfile
import unittest

import resp
import tiny_models
from harness import Etcd, Process, bearer, cli, free_port, packed, records, unpacked, wait_until
from responses_test import ALICE, BOB, serve
from stores import read_files, run_import, stop, write_files
from surface_names import paths_in
from tombstones_test import has_only

FORM = "encrypted"
PROMPT, STORED_TOKENS = {"prompt": "This prompt fills two blocks of KV.", "cache_salt": "pepper"}, 32
LABEL = slice(96, 112)  # In a block: its run, and then the time at which it was written.


class Cluster(contextlib.ExitStack):
    def __init__(self):
        super().__init__()
        self.etcd = self.enter_context(Etcd())
        self.place = ("--responses", self.enter_context(tempfile.TemporaryDirectory()), "--kv-remote", self.etcd.url)

    def add_node(self, files=None, host="127.0.0.1"):
        folder, port = self.enter_context(tempfile.TemporaryDirectory()), free_port()
        # Under another address, the node would count as one that was away.
        write_files(f"{folder}/kv", {name: re.sub(rb"node://[\d.:]+", f"node://{host}:{port}".encode(), data) if name == "cluster-map" else data
                                     for name, data in (files or {}).items()})
        if "responses.db" in (files or {}):
            run_import(FORM, f"{folder}/kv", *self.place)
        node = Process(folder, "node", [cli.BINARY, "store", "--listen", f"127.0.0.1:{port}", "--advertise", host, "--memory", "16M",
                                        "--disk", f"{folder}/kv,1G", "--etcd", self.etcd.url], "keeping KV at ")
        self.callback(node.kill)
        node.port, node.url, node.ask = port, f"node://{host}:{port}", self.enter_context(resp.connected(port))
        node.epoch = self.epoch_with(node.url)
        return node

    def add_tapped_node(self, exchanges):
        """Others reach it through a relay on a second loopback address, which notes each command and its reply."""
        def relay(command):
            exchanges.append([command, node.ask(command)])
            return exchanges[-1][1]

        node = self.add_node(host="127.0.0.2")
        self.enter_context(resp.listening(relay, ("127.0.0.2", node.port)))
        # Without a control port, `cluster drain` does not ask whether it is alive.
        self.etcd.ctl("put", f"kvasir/nodes/{node.url}", json.dumps({"weight": 1, "control": "", "draining": False}))
        return node

    def epoch_with(self, url):
        text = wait_until(lambda: url in (text := self.etcd.ctl("get", "kvasir/map", "--print-value-only")) and text, "the map")
        return json.loads(text)["epoch"]

    def server(self):
        return self.enter_context(serve(FORM, *self.place))

    def command(self, *words):
        done = cli.kvasir("cluster", *words, "--etcd", self.etcd.url)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout


def complete(server, key=ALICE):
    """The answer, and how many tokens came from nodes."""
    reply = server.post("/v1/completions", {**PROMPT, "max_tokens": 3, "temperature": 0, "logprobs": 0, "kvasir": True}, bearer(key))
    return [reply["choices"][0]["logprobs"]["token_logprobs"], reply["kvasir"]["cached_tokens"]["remote"]]


def stored_tokens(server, key=ALICE):
    return server.post("/v1/kv/find", PROMPT, bearer(key))["cached_tokens"]["remote"]


def fill(server):
    """Leaves Alice's KV, and the tombstone of Bob's."""
    for key in (ALICE, BOB):
        wait_until(lambda: complete(server, key) and stored_tokens(server, key) == STORED_TOKENS, "saved KV")
    server.post("/v1/kv/clear", {"all_salts": True}, bearer(BOB))
    stop(server)


def read_back(server):
    wait_until(lambda: stored_tokens(server) == STORED_TOKENS, "the stored KV")
    assert stored_tokens(server, BOB) == 0
    return complete(server)


def sent(exchanges, verb):
    return [command for command, _ in exchanges if command[0] == verb]


def block_tombstones(ask):
    return {text[1:] for text in ask(["KV.TOMBSTONES", "0", "0"])[2:]}


def observe():
    record = {"from servers": [], "from a node": []}
    with Cluster() as cluster:
        node = cluster.add_tapped_node(record["from servers"])
        fill(cluster.server())
        record["answer"] = read_back(reader := cluster.server())
        stop(reader)
        node.kill(signal.SIGTERM)
        files = read_files(f"{node.folder}/kv")
    with Cluster() as cluster:
        node = cluster.add_node(files)
        record["status"] = sorted(paths_in(json.loads(cluster.command("status", "--json"))))
        cluster.add_tapped_node(record["from a node"])
        cluster.command("drain", node.url, "--wait")
        rare = [["KV.CLEARED", "1" * 64, "5"]]  # A server reports a clear that another node has missed.
        record["from a node"] += [[command, node.ask(command)] for command in rare]
    return {"cluster": {"folder": packed(files), **packed({"traffic": json.dumps(record).encode()})}}


def meaning_of(command, reply):
    """The reply without the parts that depend on the time or the free space, of which only the form is kept."""
    match command[0], reply:
        case "KV.STOCK", [str(held), int(room), int(), int()]:
            return held.replace("w", "1"), room > 0
        case "KV.TOMBSTONES", [str(), str(), *tombstones]:
            return all(re.fullmatch(r"\$\w{64}:\w{64}@\d+", text) for text in tombstones)
        case "REC.TOMBSTONES", [str(), str(), str(), *_]:
            return "a cursor and two epochs"
        case "KV.GET", str(block):
            return block[1:][:LABEL.start] + block[1:][LABEL.stop:]
    return reply


def is_busy(command, reply):
    """The sender must ask again. A search that still runs answers nil."""
    return str(reply).startswith("-TRYAGAIN") or (command[0] == "KV.OWNERLESS" and reply is None)


class FolderTest(unittest.TestCase):
    """The folder is that of 0.4.0."""

    RELEASE = "f92707a"

    def setUp(self):
        entry = records("nodes")[self.RELEASE]["cluster"]
        self.files = unpacked(entry.pop("folder"))
        self.record = json.loads(unpacked(entry)["traffic"])
        self.blocks = {key: block for _, key, _, _, block in sent(self.record["from a node"], "KV.SET")}
        self.tombstones = set(self.files["tombstones"].decode().split())

    def check_serves(self, cluster):
        self.assertEqual(read_back(cluster.server()), self.record["answer"])

    def check_has_labels_and_tombstones(self, ask):
        self.assertEqual({key: ask(["GET", key])[1:] for key in self.blocks}, self.blocks)
        self.assertLessEqual(self.tombstones, block_tombstones(ask))

    def test_a_node_opens_the_recorded_folder(self):
        with Cluster() as cluster:
            node = cluster.add_node(self.files)
            self.check_serves(cluster)
            self.check_has_labels_and_tombstones(node.ask)
            if "responses.db" in self.files:
                self.assertTrue(has_only(cluster.server(), self.record["responses"], "kept"))
            self.assertLessEqual({path for path in self.record["status"] if "responses" not in path}, paths_in(json.loads(cluster.command("status", "--json"))))


class FolderWithMapTest(FolderTest):
    """That of 0.5.0 has records of version 2, and a node's copy of the cluster map."""

    RELEASE = "23c1876"


class FolderWithQuotaTest(FolderTest):
    """That of 0.12.0 also has the quota from which the node derives its weight."""

    RELEASE = "50da974"


class FolderWithResponsesTest(FolderTest):
    """That of 0.13.0 is the last one with responses."""

    RELEASE = "b452e08"

    def test_a_running_node_that_still_takes_responses_stops_a_servers_start(self):
        [room] = {reply for command, reply in self.record["from servers"] + self.record["from a node"] if command[0] == "REC.ROOM"}
        with Cluster() as cluster:
            node = cluster.add_node()
            with resp.listening(lambda command: room if command[0] == "REC.ROOM" else node.ask(command)) as port:
                done = cli.kvasir("serve", tiny_models.chat_path(), "--port", "0", "--kv-remote", f"node://127.0.0.1:{port}")
        self.assertEqual(done.returncode, 2)
        self.assertIn(b"kvasir import ITS_FOLDER", done.stderr)


class LastReleaseTest(FolderTest):
    """Servers and nodes of 0.14.0 may also run beside today's node."""

    RELEASE = "a8cb53a"

    def replay(self, exchanges, ask, epoch=1):
        for command, recorded in self.record[exchanges]:
            if not is_busy(command, recorded):
                words = [command[0], str(epoch), *command[2:]] if command[0] == "KV.STOCK" else command
                [reply] = wait_until(lambda: not is_busy(command, reply := ask(words)) and [reply], "an idle node")
                self.assertEqual(meaning_of(command, reply), meaning_of(command, recorded), ascii(command)[:400])

    def test_a_node_answers_recorded_servers(self):
        with Cluster() as cluster:
            node = cluster.add_node()
            wait_until(lambda: node.ask(["REC.TOMBSTONES", "0"])[1] == f"${node.epoch}", "the node's map")
            self.replay("from servers", node.ask)
            self.check_serves(cluster)
            for key, block in self.blocks.items():
                self.assertEqual(node.ask(["GET", key])[1:][LABEL][:8], block[LABEL][:8])

    def test_a_node_takes_over_from_a_recorded_node(self):
        with Cluster() as cluster:
            node = cluster.add_node()
            self.replay("from a node", node.ask, node.epoch)
            self.check_serves(cluster)
            self.check_has_labels_and_tombstones(node.ask)
            self.assertEqual(len(block_tombstones(node.ask) - self.tombstones), 2, "the repeated clear, and the note of the drain")

    def test_a_node_confirms_no_record_but_the_note_of_a_drain(self):
        _, note = sent(self.record["from a node"], "REC.MERGE")[0]
        with Cluster() as cluster:
            erasure = note.replace("0" * 32, "1" * 32, 1)
            self.assertRegex(str(cluster.add_node().ask(["REC.MERGE", erasure])), "^-ERR")


if __name__ == "__main__":
    unittest.main()
