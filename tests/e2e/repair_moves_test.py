"""Which blocks storage nodes copy among themselves, with no server running."""

import os
import pathlib
import random
import signal
import unittest
from collections import Counter

from cli_harness import freeze, wait_until
from support.repair_harness import Nodes, call, digest, held, set_command
from support.repair_moves import settle_and_catch_up


def fill(node, count, size=4096):
    """The keys, the most recently used one first."""
    keys = [f"{digest('root')}:{digest(i)}" for i in range(count)]
    call(node, *[set_command(key, i // 4, size, age_ms=5000 * i) for i, key in enumerate(keys)])
    return keys


class History:
    """Random events, and the sets of what must and must not be on the nodes. No erasure is ever repeated."""

    def __init__(self, nodes, seed):
        self.nodes, self.random = nodes, random.Random(seed)
        self.live, self.erased, self.away = {}, set(), []

    def write(self):
        for client in range(4):
            run, root = self.random.random(), digest("salt", client)
            keys = [f"{root}:{digest(run, i)}" for i in range(4)]
            told = self.random.choice([run, None])
            for node in self.random.sample(self.nodes.live, 2):
                call(node, ("KV.OWN", digest(client), root), *[set_command(key, told) for key in keys])
            self.live.update(dict.fromkeys(keys, client))

    def erase(self, keys, *commands):
        for node in self.nodes.live:
            call(node, *commands)
        self.erased.update(keys)
        self.live = {key: client for key, client in self.live.items() if key not in keys}

    def clear(self):
        client = self.random.randrange(4)
        root = self.random.choice([digest(client), digest("salt", client)])
        self.erase([key for key, owner in self.live.items() if owner == client], ("KV.DROP", root, 0))
        for key in self.random.sample(list(self.live), len(self.live) // 4):
            self.erase([key], ("UNLINK", key))

    def join(self):
        self.nodes.add()

    def leave(self, how):
        self.away.append(self.random.choice(self.nodes.live))
        if len(self.nodes.live) == 2:
            self.join()
        how(self.away[-1])

    def kill(self):
        self.leave(self.nodes.kill)

    def drain(self):
        self.leave(self.nodes.drain)

    def come_back(self):
        while self.away:
            self.nodes.restart(self.away.pop())


class MovesTest(unittest.TestCase):
    def test_random_events_lose_nothing_live_and_bring_back_nothing_erased(self):
        first, _, last = os.environ.get("KVASIR_REPAIR_SEEDS", "2").partition("-")
        for seed in range(int(first), int(last or first) + 1):
            with self.subTest(seed=seed), Nodes() as nodes:
                history = History(nodes, seed)
                for _ in range(3):
                    history.join()
                nodes.change_map(copies=2, partitioner=["consistent", "hash", "range"][seed % 3])
                settle_and_catch_up(nodes)
                events = [history.join, history.kill, history.drain] + [history.come_back, history.kill, history.drain] * (seed % 2)
                history.random.shuffle(events)
                for event in [*events, history.come_back]:
                    history.write()
                    history.clear()
                    history.write()
                    event()
                    settle_and_catch_up(nodes)
                    copies = Counter(key for node in nodes.live for key in held(node, [*history.live, *history.erased]))
                    self.assertEqual([key for key in history.live if copies[key] < 2], [], event.__name__)
                    self.assertEqual(history.erased & set(copies), set(), event.__name__)

    def test_a_join_moves_only_its_share_and_a_restart_nothing(self):
        nodes = self.enterContext(Nodes())
        keys = fill(nodes.add(), 600)
        nodes.add()
        nodes.add()
        nodes.change_map(copies=2)
        nodes.settle()
        before = nodes.moved_bytes()
        new = nodes.add()
        nodes.settle()
        share, after = len(held(new, keys)), nodes.moved_bytes()
        self.assertAlmostEqual(share / len(keys), 0.5, delta=0.2)
        self.assertLessEqual(after - before, 1.3 * share * 8192)
        self.assertEqual(Counter(key for node in nodes.live for key in held(node, keys)), dict.fromkeys(keys, 2))
        new.kill(signal.SIGTERM)
        wait_until(lambda: len(nodes.status()["nodes"]) == 3, "a map without the node")
        new.start()
        nodes.settle()
        self.assertEqual(nodes.moved_bytes(), after)
        call(new, ("KV.DROP", digest("root"), 86400 * 10**6))  # A server repeats yesterday's clear.
        self.assertEqual(len(held(new, keys)), share)

    def test_without_room_the_most_recently_used_blocks_go_first(self):
        nodes = self.enterContext(Nodes())
        large, small = nodes.add("64M", disk=False), nodes.add(disk=False)
        nodes.settle()
        keys = fill(large, 100, 2**18)
        said = nodes.drain(large)
        kept = held(small, keys)
        self.assertGreater(len(kept), 55)
        self.assertEqual(kept, set(keys[:len(kept)]))
        self.assertIn(f"no room for the {100 - len(kept)} blocks", said)

    def test_a_stopping_node_first_writes_its_blocks(self):
        node = self.enterContext(Nodes()).add(joins=False)
        keys = fill(node, 1500)  # More than the disk is handed at once.
        node.kill(signal.SIGTERM)
        node.start()
        wait_until(lambda: b"disk_blocks:1500" in call(node, ["INFO"])[0], "the list of the disk")
        self.assertEqual(held(node, keys), set(keys))

    def test_a_drain_leaves_a_damaged_block_behind(self):
        nodes = self.enterContext(Nodes())
        source = nodes.add()
        keys = fill(source, 4)
        source.kill(signal.SIGTERM)
        [path] = pathlib.Path(nodes.folder).rglob(keys[0][65:])
        with path.open("r+b") as file:
            file.seek(32)  # The block's name in its header.
            file.write(b"damage")
        source.start()
        target = nodes.add(disk=False)
        nodes.settle()
        nodes.drain(source)
        self.assertEqual(held(target, keys), set(keys[1:]))

    def test_a_drain_outlasts_a_kill_of_either_side_and_an_outage_of_etcd(self):
        nodes = self.enterContext(Nodes())
        source, target = nodes.add("256M"), nodes.add()
        nodes.settle()
        keys = fill(source, 400, 2**18)
        wait_until(lambda: b"disk_blocks:400" in call(source, ["INFO"])[0], "the disk")
        nodes.command("drain", source.url)
        wait_until(lambda: held(target, keys[:1]), "the first copy")
        freeze(nodes.etcd.process)
        for node in (target, source):
            node.kill()
            node.start()
        nodes.etcd.process.send_signal(signal.SIGCONT)
        nodes.wait()
        nodes.drain(source)
        target.kill()
        target.start()
        for key in keys:
            self.assertEqual(call(target, ("GET", key))[0][4096:], set_command(key, 0, 2**18)[-1][4096:])


if __name__ == "__main__":
    unittest.main()
