"""A real vLLM, on a CPU, and LMCache's three clients keep their KV behind a gateway (docs/GATEWAY.md)."""

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
import unittest
import urllib.request
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "e2e"))
import cli_harness  # noqa: F401  (clears the environment, so it comes first)

os.environ.update(DO_NOT_TRACK="1", VLLM_NO_USAGE_STATS="1", LMCACHE_TRACK_USAGE="false", OMP_NUM_THREADS="1",
                  VLLM_HOST_IP="127.0.0.1", GLOO_SOCKET_IFNAME="lo", VLLM_CPU_OMP_THREADS_BIND="nobind",
                  VLLM_ENABLE_V1_MULTIPROCESSING="0")

# ruff: noqa: E402  (the imports need the path and the variables)
import redis
import torch
from support.cluster import wait_for
from support.gateway_harness import MIB, Gateways, metric
from support.hub_download import snapshot
from lmcache.utils import CacheEngineKey
from lmcache.v1.config import LMCacheEngineConfig
from lmcache.v1.metadata import LMCacheMetadata
from lmcache.v1.storage_backend.connector import CreateConnector
from lmcache.v1.storage_backend.local_cpu_backend import LocalCPUBackend
from lmcache.v1.storage_backend.native_clients.resp_client import RESPClient
from support.ports import free_port

PROMPT = "The code is 9090. " + "The grass is green. The sky is blue. " * 80 + "The code is"
STORED_TOKENS = 768  # Three whole chunks.
TOKEN_BYTES = 30 * 2 * 3 * 64 * 4  # Layers, K and V, heads, their size, float32.


class ClientsTest(unittest.IsolatedAsyncioTestCase):
    def setUp(self):
        servers = self.enterContext(Gateways())
        self.node = servers.add("64M", joins=False)
        self.port = servers.gateway().port
        self.redis = self.enterContext(redis.Redis("127.0.0.1", self.port))

    def test_redis_py(self):
        pipeline = self.redis.pipeline(transaction=False).set("k", "v", ex=9999).get("k").exists("k").delete("k").get("k")
        self.assertEqual(pipeline.execute(), [True, b"v", 1, 1, None])
        self.assertRaisesRegex(redis.ResponseError, "INCR", self.redis.incr, "k")

    async def test_the_connectors_for_redis_and_valkey(self):
        config = LMCacheEngineConfig.from_defaults(max_local_cpu_size=0.05)
        metadata = LMCacheMetadata("model", 1, 1, 0, 0, torch.float16, (4, 2, 256, 2, 64))
        memory = LocalCPUBackend(config, metadata)
        for scheme in ("redis", "valkey"):
            connector = await asyncio.to_thread(CreateConnector, f"{scheme}://127.0.0.1:{self.port}", asyncio.get_running_loop(),
                                                memory, config, metadata)
            key, chunk = CacheEngineKey(scheme, 1, 0, 1, torch.float16), memory.allocate(torch.Size([2, 4, 256, 128]), torch.float16)
            wanted = chunk.tensor.normal_().clone()
            self.assertFalse(await connector.exists(key))
            await connector.put(key, chunk)
            self.assertTrue(await connector.exists(key))
            self.assertTrue(torch.equal((await connector.get(key)).tensor, wanted))

    async def test_the_resp_client_survives_errors(self):
        client = RESPClient("127.0.0.1", self.port, 8)
        self.addCleanup(client.close)
        keys, value = [f"k{number}" for number in range(16)], memoryview(bytearray(os.urandom(MIB)))

        async def works():
            places = [memoryview(bytearray(MIB)) for _ in keys]
            await client.batch_set(keys, [value] * len(keys))
            self.assertTrue(all(await client.batch_exists(keys)))
            await client.batch_get(keys, places)
            self.assertTrue(all(place == value for place in places))

        for fault in (lambda: self.redis.delete(*keys), self.node.kill):
            await works()
            await client.batch_exists(keys)
            fault()
            for key in keys:
                with contextlib.suppress(RuntimeError):
                    await client.get(key, memoryview(bytearray(MIB)))
        for key in keys:
            with self.assertRaises(RuntimeError):
                await client.set(key, value)
            with contextlib.suppress(RuntimeError):
                self.assertFalse(await client.exists(key))
        self.node.start()
        await works()


@contextlib.contextmanager
def running(*words):
    with subprocess.Popen(list(map(str, words)), env={**os.environ, "HF_HUB_OFFLINE": "1"}, start_new_session=True) as process:
        try:
            yield process
        finally:
            os.killpg(process.pid, signal.SIGKILL)


@contextlib.contextmanager
def answer_of_new_engine(model, gateway):
    """Starts LMCache and vLLM, and gives the text and the cached tokens of their first answer."""
    cache_port, port = free_port(), free_port()
    store = {"type": "resp", "host": "127.0.0.1", "port": gateway.port}
    connector = {"kv_connector": "LMCacheMPConnector", "kv_role": "kv_both",
                 "kv_connector_extra_config": {"lmcache.mp.host": "tcp://127.0.0.1", "lmcache.mp.port": cache_port}}
    with (running(Path(sys.executable).with_name("lmcache"), "server", "--host", "127.0.0.1", "--port", cache_port,
                  "--http-host", "127.0.0.1", "--http-port", free_port(), "--disable-observability", "--l1-size-gb", 0.25,
                  "--no-l1-use-lazy", "--eviction-policy", "LRU", "--supported-transfer-mode", "engine_driven",
                  "--l2-adapter", json.dumps(store)) as cache,
          running(sys.executable, "-m", "vllm.entrypoints.openai.api_server", "--model", model, "--host", "127.0.0.1",
                  "--port", port, "--dtype", "float32", "--enforce-eager", "--max-model-len", 2048,
                  "--kv-cache-memory-bytes", 200_000_000, "--gpu-memory-utilization", 0.1, "--enable-prompt-tokens-details",
                  "--kv-transfer-config", json.dumps(connector)) as engine):
        def is_ready():
            assert cache.poll() is None and engine.poll() is None
            with contextlib.suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{port}/health"):
                return True
        wait_for(is_ready, "the start of vLLM", limit_s=1200, pause_s=1)
        body = json.dumps({"model": model, "prompt": PROMPT, "max_tokens": 6, "temperature": 0}).encode()
        request = urllib.request.Request(f"http://127.0.0.1:{port}/v1/completions", body, {"Content-Type": "application/json"})
        with urllib.request.urlopen(request) as response:
            reply = json.load(response)
        yield reply["choices"][0]["text"], (reply["usage"]["prompt_tokens_details"] or {}).get("cached_tokens", 0)


class VllmTest(unittest.TestCase):
    def test_kv_outlives_vllm_lmcache_and_one_of_three_nodes(self):
        model = snapshot("HuggingFaceTB/SmolLM2-135M-Instruct", allow_patterns=["config.json", "tokenizer*", "model.safetensors"])
        servers = self.enterContext(Gateways())
        nodes = [servers.add("256M") for _ in range(3)]
        servers.settle()
        gateway = servers.gateway("--copies", 2, url=servers.etcd.url)
        with answer_of_new_engine(model, gateway) as (text, cached):
            self.assertEqual(cached, 0)
            self.assertIn("9090", text)
            wait_for(lambda: metric(gateway, "gateway_stored_bytes_total") >= STORED_TOKENS * TOKEN_BYTES, "the offloading")
        servers.kill(max(nodes, key=lambda node: int(servers.client(node)("DBSIZE")[1:])))
        gateway.kill()
        gateway.start()
        with answer_of_new_engine(model, gateway) as answer:
            self.assertEqual(answer, (text, STORED_TOKENS))
        self.assertEqual(metric(gateway, "gateway_sent_bytes_total"), STORED_TOKENS * TOKEN_BYTES)


if __name__ == "__main__":
    unittest.main()
