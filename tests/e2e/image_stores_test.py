"""A picture that one server has encoded is not encoded by another that shares its store: a disk, Redis or a node.

The judge of each answer is the same request with `no_store`, for which everything is computed.
"""

import pathlib
import tempfile
import unittest

from server_harness import Server
from support.clears import block_files
from support.models import image_folder
from support.stores import Redis, StorageNode

PICTURE = [72, 64]
QUESTION = "WhatIsInThisPicture"  # It is longer than a block.


class ImageStoresTest(unittest.TestCase):
    def setUp(self):
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.model = image_folder.write_folder(image_folder.load("qwen3_vl"), self.folder / "model")
        (self.folder / "key").write_text("5a" * 32)

    def serve(self, options):
        return self.enterContext(Server(str(self.model), "--threads", 1, "--kv-memory", "16M", "--store-wait-ms", 60000,
                                        "--store-key", self.folder / "key", *options))

    def ask(self, server, before, **fields):
        """Returns the reply's explanation."""
        reply, fresh = (server.chat(image_folder.messages([before, PICTURE, QUESTION]), max_tokens=3, logprobs=True,
                                    top_logprobs=5, kvasir=True, **more) for more in (fields, {"no_store": True}))
        self.assertEqual(reply["choices"][0]["logprobs"], fresh["choices"][0]["logprobs"])
        return reply["kvasir"]

    def first_server(self, options):
        """Encodes the picture and ends, by which time the store has all. Returns the picture's tokens."""
        server = self.serve(options)
        tokens = self.ask(server, "First")["image_tokens"]
        self.assertEqual(tokens["encoded"], tokens["total"])
        self.assertEqual(server.metrics()["kvasir_image_encoded_tokens_total"], 2 * tokens["total"])
        server.terminate()
        server.process.wait()
        return tokens["total"]

    def check(self, kind, *options):
        total = self.first_server(options)
        server = self.serve(options)
        same = self.ask(server, "First")
        self.assertGreater(same["cached_tokens"][kind], total)
        self.assertEqual(same["image_tokens"], {"total": total, "encoded": 0, "loaded": 0})
        self.assertEqual(self.ask(server, "Other")["image_tokens"], {"total": total, "encoded": 0, "loaded": total})
        self.assertEqual(self.ask(server, "Third")["image_tokens"], {"total": total, "encoded": 0, "loaded": 0})
        self.assertEqual(self.ask(server, "First", cache_salt="b")["image_tokens"]["encoded"], total)
        self.assertEqual(server.post("/v1/kv/clear", "")["not_reached"], [])
        self.assertEqual(self.ask(server, "First")["image_tokens"]["encoded"], total)

    def test_disk(self):
        self.check("disk", "--kv-disk", self.folder / "kv")

    def test_redis(self):
        with Redis() as redis:
            self.check("remote", "--kv-disk", "off", "--kv-remote", f"redis://127.0.0.1:{redis.port}")

    def test_node(self):
        with StorageNode(disk_in=self.folder) as node:
            self.check("remote", "--kv-disk", "off", "--kv-remote", node.url)

    def test_damaged_rows_are_encoded_again(self):
        options = ("--kv-disk", self.folder / "kv")
        total = self.first_server(options)
        for file in map(pathlib.Path, block_files(self.folder / "kv")):
            content = bytearray(file.read_bytes())
            content[4200] ^= 1
            file.write_bytes(content)
        self.assertEqual(self.ask(self.serve(options), "Other")["image_tokens"]["encoded"], total)


if __name__ == "__main__":
    unittest.main()
