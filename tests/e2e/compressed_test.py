"""Request bodies in gzip and zstd are read by a server, a router and a server of several models, within their limits."""
import contextlib
import gzip
import http.client
import json
import shutil
import unittest

from support import byte_model
import zstandard
from cli_harness import wait_until
from server_harness import Router
from support.byte_model import CHAT, MESSAGES, PATHS, WORK, body_of, serve, text_in

MIB = 1 << 20
CODINGS = {"gzip": gzip.compress, "zstd": zstandard.compress}


def padded(size, path=CHAT):
    return json.dumps(body_of(path, max_tokens=5, model="random")).encode().ljust(size)


def in_zstd_stream(data, **parameters):
    """A frame that does not announce its size."""
    stream = zstandard.ZstdCompressor(compression_params=zstandard.ZstdCompressionParameters(**parameters)).compressobj()
    return stream.compress(data) + stream.flush()


def send(server, data, coding, path=CHAT):
    return server.request("POST", path, data, {"Content-Encoding": coding})


class CompressedTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.addClassCleanup(WORK.cleanup)
        cls.model = byte_model.model()
        cls.server = cls.enterClassContext(serve(cls.model, "--max-body", "1M"))
        cls.router = cls.enterClassContext(Router(cls.server.url))
        wait_until(lambda: cls.router.request("GET", "/ready")[0] == 200, "the router")
        parent = cls.enterClassContext(serve(cls.model, shutil.copy(cls.model, f"{WORK.name}/other.gguf"), "--max-body", "1M"))
        cls.fronts = {"server": cls.server, "router": cls.router, "parent": parent}
        cls.answer = text_in(CHAT, cls.server.post(CHAT, padded(0)))

    def assert_read(self, server, data, coding, path=CHAT):
        status, _, reply = send(server, data, coding, path)
        self.assertEqual(status, 200, reply)
        self.assertEqual(text_in(path, reply), self.answer)

    def assert_refused(self, server, data, coding, status, words):
        got, headers, reply = send(server, data, coding)
        self.assertEqual(got, status, reply)
        self.assertIn(words, reply["error"]["message"])
        return headers

    def test_each_protocol_gives_the_answer_of_the_plain_body(self):
        for name, server in self.fronts.items():
            for path in PATHS:
                for coding, compress in CODINGS.items():
                    with self.subTest(name, path=path, coding=coding):
                        self.assert_read(server, compress(padded(0, path)), coding, path)

    def test_frames_may_be_joined_streamed_or_chunked(self):
        data = padded(200_000)
        for coding, compress in CODINGS.items():
            joined = compress(data[:9]) + compress(b"") + compress(data[9:])
            self.assert_read(self.server, joined, coding.upper())
            connection = http.client.HTTPConnection("127.0.0.1", self.server.port)
            self.addCleanup(connection.close)
            for body, status in ((joined[:-1], 400), (joined, 200)):  # An error leaves the connection usable.
                connection.request("POST", CHAT, (bytes([byte]) for byte in body), {"Content-Encoding": coding})
                reply = connection.getresponse()
                self.assertEqual((reply.status, reply.will_close), (status, False), reply.read())
        self.assert_read(self.server, in_zstd_stream(data, window_log=23), "zstd")
        self.assert_read(self.server, gzip.compress(data), "identity, x-gzip")

    def test_the_limit_applies_to_the_decoded_size_and_ends_the_decoding(self):
        for name, server in self.fronts.items():
            for coding, compress in CODINGS.items():
                with self.subTest(name, coding=coding):
                    self.assert_read(server, compress(padded(MIB if name == "server" else MIB - 1000)), coding)
                    self.assert_refused(server, compress(padded(MIB + 1)), coding, 413, str(MIB))
                    # The damage at the end is never reached.
                    self.assert_refused(server, compress(bytes(MIB)) * 500 + b"damage", coding, 413, "decoded body")

    def test_request_memory_applies_to_the_decoded_size(self):
        endless = json.dumps(body_of(CHAT, max_tokens=None, ignore_eos=True)).encode().ljust(MIB)
        with serve(byte_model.model(context=50_000), "--request-memory", "8M", "--max-body", "1M") as server:
            with contextlib.ExitStack() as running:
                for count in range(1, 8):
                    connection = running.enter_context(contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.port)))
                    connection.request("POST", CHAT, gzip.compress(endless), {"Content-Encoding": "gzip"})
                    server.wait_for_metric("kvasir_http_request_memory_bytes", lambda used, count=count: used >= count * MIB)
                # A request may take half of the memory that is free.
                self.assert_refused(server, zstandard.compress(padded(MIB)), "zstd", 429, "--request-memory")
            server.wait_for_metric("kvasir_http_request_memory_bytes", lambda used: used == 0)

    def test_damaged_data_is_named(self):
        for coding, compress in (("gzip", gzip.compress), ("zstd", zstandard.ZstdCompressor(write_checksum=True).compress)):
            whole = compress(padded(0))
            wrong_sum = whole[:-1] + bytes([whole[-1] ^ 1])
            for data in (*(whole[:size] for size in range(1, len(whole))), wrong_sum, whole + b"and more", padded(0)):
                self.assert_refused(self.server, data, coding, 400, f"not valid {coding}")
        self.assert_refused(self.router, in_zstd_stream(padded(0), window_log=24), "zstd", 400, "window above 8 MiB")
        self.assertEqual(send(self.server, b"x", "gzip", MESSAGES)[2]["type"], "error")

    def test_other_codings_get_415(self):
        for server in self.fronts.values():
            for coding in ("br", "deflate", "gzip, zstd"):
                self.assertEqual(self.assert_refused(server, padded(0), coding, 415, f"'{coding}'")["Accept-Encoding"], "gzip, zstd")

    def test_a_header_that_names_no_compression_or_has_no_body_is_ignored(self):
        for coding in ("identity", "", "UTF-8"):
            self.assert_read(self.router, padded(0), coding)
        self.assertEqual(self.router.request("GET", "/v1/models", None, {"Content-Encoding": "gzip"})[0], 200)


if __name__ == "__main__":
    unittest.main()
