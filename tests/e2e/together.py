"""Random conversations against a stressed set-up must get the answers of one plain, undisturbed server.

usage: together.py [--seeds 1-20] [--set NAME=VALUE ...] [--shrink] [--small-disk DIR]

A seed chooses the set-up (see CHOICES), the conversations and the disturbances; only their timing varies between runs.
--set overrides a choice, as in `--set shape=nested upsets=kill`. --shrink simplifies a failing set-up while it still fails.
--small-disk names an empty file system of at most 256 MiB, which the disturbance `full` fills.
"""
import argparse
import collections
import concurrent.futures
import contextlib
import json
import os
import pathlib
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time

from cli_harness import BINARY, wait_until
from support.launcher import NotReady, Service, listens
from support.models.together_models import ADAPTERS, FAMILIES, write_models
from support.ports import free_port
from support.route_harness import children_of
from support.together_clients import CONTEXT, IN_FLIGHT, KEYS, STRANGER, call, converse

# The first value of each is the plainest. Shapes: one server; a router and two servers; `serve A B C --models-max 1`; a router and two of those.
CHOICES = {"shape": ["single", "router", "router", "models", "nested"], "model": [*FAMILIES, "recurrent", "looped"], "kv": ["f16", "int8", "int4", "r8"],
           "strategy": ["paged"] * 5 + ["shared", "dynamic", "static"], "memory": ["ample", "tight", "tight"],
           "store": ["disk", "redis", "nodes", "disk+redis"], "draft": ["off", "head", "head", "model"], "sealed": ["no", "yes"],
           "step": ["512", "48", "100"], "wait": ["2000", "2000", "0"], "ahead": ["off", "on", "on", "on"], "weights": ["original", "original", "R8"],
           "adapters": ["no", "no", "yes"]}
UPSETS = ["kill", "term", "pause", "hup", "pause-store", "full"]


class Process(Service):
    """PORT in an argument stands for a free port."""

    def __init__(self, home, *words):
        self.port, self.earlier_output = free_port(), ""
        super().__init__([str(word).replace("PORT", str(self.port)) for word in words], stderr=subprocess.STDOUT, cwd=home,
                         env={"PATH": os.environ["PATH"], "HOME": str(home), "HF_HUB_OFFLINE": "1"})

    def wait_until_ready(self):
        speaks_http = self.command[1] in ("serve", "route")
        self.wait_for(lambda: call(self.port, "/ready")[0] == 200 if speaks_http else listens(self.port), "the start")

    def start_again(self):
        self.earlier_output += self.output()
        self.start()

    def size(self):
        """Resident MiB and open descriptors."""
        folder = pathlib.Path(f"/proc/{self.process.pid}")
        return int((folder / "statm").read_text().split()[1]) // 256, len(os.listdir(folder / "fd"))


def metric(text, name):
    return sum(float(value) for value in re.findall(rf"^kvasir_{name}(?:{{.*}})? (\S+)$", str(text), re.M))


def wait_for_survivors():
    """Lets the present requests end before the next kill, because a router gives an answer up after three deaths."""
    survivors = IN_FLIGHT.copy()
    wait_until(lambda: survivors.isdisjoint(IN_FLIGHT), "the requests that have seen a death")


class Fleet(contextlib.ExitStack):
    """The processes of one set-up."""

    def __init__(self, setup):
        super().__init__()
        self.setup, self.all, self.stores, self.problems = setup, [], [], []
        self.home = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        self.disk = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(dir=ARGS.small_disk, ignore_cleanup_errors=True)))
        self.several = setup["shape"] in ("models", "nested")
        self.names = ["dense", "window", "recurrent"] if self.several else [setup["model"]]
        self.write_keys(KEYS)

    def write_keys(self, keys):
        (self.home / "new").write_text("".join(f"'{key}' name={key[3:]} max-requests=900\n" for key in [*keys, STRANGER]))
        (self.home / "new").replace(self.home / "keys")

    def run(self, *words):
        self.all.append(Process(self.home, *words))
        self.callback(self.all[-1].kill)
        return self.all[-1]

    def adapters_of(self, name):
        return [f"{name}-{kind}" for kind in ADAPTERS if self.setup["adapters"] == "yes"]

    def serve(self, names, *words):
        modules = {name: [f"{adapter}={MODELS / adapter}" for adapter in self.adapters_of(name)] for name in names}
        if modules[names[0]] and len(names) > 1:
            sections = [f"[model {name}]\nlora-modules = {json.dumps(modules[name])}\n" for name in names]
            (self.home / "sections").write_text("".join(sections))
            words += "--config", "sections"
        elif modules[names[0]]:
            words += "--lora-modules", *modules[names[0]]
        return self.run(BINARY, "serve", *(MODELS / name for name in names), "--port", "PORT", "-t", 1, "--ctx", CONTEXT,
                        "--kv-type", self.setup["kv"], "--api-key-file", "keys", *["--fast"] * (self.setup["weights"] == "R8"), *words)

    def start(self):
        s = self.setup
        words = ["--kv-strategy", s["strategy"], "--max-batch-tokens", s["step"], "--store-wait-ms", s["wait"], "--read-ahead", s["ahead"],
                 "--speculate", "off" if s["draft"] == "off" else "ngram", "--kv-disk", f"{self.disk}/kv,200M" if "disk" in s["store"] else "off"]
        if not self.several and s["draft"] == "model":  # A model is its own best draft.
            words += ["--draft", MODELS / s["model"]]
        elif self.names == ["gemma4"] and s["draft"] == "head":
            words += ["--draft", MODELS / "assistant"]
        if "redis" in s["store"]:
            self.stores = [self.run("redis-server", "--port", "PORT", "--bind", "127.0.0.1", "--save", "")]
            words += ["--kv-remote", f"redis://127.0.0.1:{self.stores[0].port}"]
        elif s["store"] == "nodes":
            self.stores = [self.run(BINARY, "store", "--listen", "127.0.0.1:PORT", "--memory", "400M") for _ in range(2)]
            words += ["--kv-remote", ",".join(f"node://127.0.0.1:{node.port}" for node in self.stores), "--copies", 2]
        if s["sealed"] == "yes":
            (self.home / "store.key").write_text(os.urandom(32).hex())
            words += ["--store-key", "store.key"]
        kib = 65536 if s["memory"] == "ample" else 1024
        for name in self.names * (s["memory"] == "tight"):  # Finds about the least memory with which every model starts.
            while kib < 65536:
                with contextlib.suppress(NotReady):
                    self.serve([name], *words, "--kv-memory", f"{kib}K").kill()
                    if "draft head is left out" not in self.all.pop().output():
                        break
                kib = kib * 7 // 5
        words += ["--kv-memory", f"{kib}K", *["--models-max", 1] * self.several]
        self.servers = [self.serve(self.names, *words) for _ in range(2 if s["shape"] in ("router", "nested") else 1)]
        self.door = self.servers[0]
        if len(self.servers) > 1:
            self.door = self.run(BINARY, "route", *(f"http://127.0.0.1:{one.port}" for one in self.servers), "--port", "PORT", "--api-key-file", "keys")

    def all_are_routed(self):
        metrics = call(self.door.port, "/metrics", key=STRANGER)[1]
        return metric(metrics, "route_engine_up") == len(self.servers) and metric(metrics, "route_missed_clears") == 0

    def upset(self, kind, rng):
        """Returns whether this kind applies to the set-up."""
        server = rng.choice(self.servers)
        if kind in ("kill", "term") and len(self.servers) > 1:
            if server.kill(signal.SIGKILL if kind == "kill" else signal.SIGTERM) not in (0, -signal.SIGKILL):
                self.problems.append(f"exit code {server.process.returncode}: {server.output()[-400:]}")
            server.start_again()
            wait_for_survivors()
            wait_until(self.all_are_routed, "the router to see the server again")
        elif kind == "kill" and self.several:
            children = children_of(server)  # Before the list, so that a child which is still starting is spared.
            loaded = [children[model["id"]] for model in call(server.port, "/v1/models", key=STRANGER)[1]["data"]
                      if model["status"]["value"] == "loaded" and model["id"] in children]
            if not loaded:
                return False
            with contextlib.suppress(ProcessLookupError):
                os.kill(loaded[0], signal.SIGKILL)
            wait_until(lambda: not os.path.exists(f"/proc/{loaded[0]}"), "the parent to notice the death")
            wait_for_survivors()
        elif kind == "pause" or (kind == "pause-store" and self.stores):
            victim = server if kind == "pause" else rng.choice(self.stores)
            victim.process.send_signal(signal.SIGSTOP)
            time.sleep(rng.random())
            victim.process.send_signal(signal.SIGCONT)
        elif kind == "hup":
            self.write_keys(rng.sample([*KEYS, f"sk-new-{rng.random()}"], 4))
            for one in {*self.servers, self.door}:
                one.process.send_signal(signal.SIGHUP)
        elif kind == "full" and ARGS.small_disk and "disk" in self.setup["store"]:
            with contextlib.suppress(OSError), open(self.disk / "filler", "wb", buffering=0) as filler:
                for _ in range(257):
                    filler.write(bytes(1 << 20))
            time.sleep(1)
            (self.disk / "filler").unlink()
        else:
            return False
        return True

    def disturb(self, rng, done, counts):
        kinds = self.setup["upsets"].split(",")
        while not done.wait(rng.random() * 0.5):
            kind = rng.choice(kinds)
            counts[kind] += self.upset(kind, rng)

    def check_tails(self, rng, counts):
        """If a repeated prompt computes one token from memory, it does so after a restart too, with the same bits."""
        if self.setup["store"] == "none" or self.setup["wait"] == "0":
            return
        server = self.servers[0]
        body = {"model": rng.choice([name for name in self.names if name != "recurrent"] or self.names), "max_tokens": 20, "temperature": 0,
                "logprobs": 2, "prompt": [rng.randrange(40, 120) for _ in range(48 + rng.choice([0, *range(2, 16)]))]}
        body["model"] = [*self.adapters_of(body["model"]), body["model"]][0]

        def ask():
            reply = call(server.port, "/v1/completions", body, KEYS[0])[1]
            return reply["choices"], len(body["prompt"]) - reply["usage"]["prompt_tokens_details"]["cached_tokens"]

        def is_stored():
            return any(call(server.port, "/v1/kv/find", body, KEYS[0])[1]["cached_tokens"].values())

        wanted = (ask()[0], 1)
        if ask()[1] != 1:  # With states, int4 keys or an MTP head, hits end at the borders of blocks.
            return
        server.kill(signal.SIGTERM)
        server.start_again()
        wait_until(is_stored, "the stores")
        counts["tails"] += 1
        if (got := ask()) != wanted:
            self.problems.append(f"after a restart, {got[1]} of {len(body['prompt'])} tokens are computed; same answer: {got[0] == wanted[0]}")

    def check_rest(self, counts):
        """Nothing has crashed, and nothing runs on."""
        for one in self.all:
            crash = re.search(r".*(by signal (?!9)|[Cc]heck failed|has ended with exit code).*", one.earlier_output + one.output())
            if one.process.poll() is not None or crash:
                self.problems.append(f"CRASH {one.process.poll()}: {crash[0] if crash else one.output()[-400:]}")
        for one in {*self.servers, self.door}:
            for _ in range(100):
                text = call(one.port, "/metrics", key=STRANGER)[1]
                if not any(metric(text, name) for name in ("engine_running_sequences", "engine_waiting_sequences", "route_in_flight")):
                    break
                time.sleep(0.1)
            else:
                self.problems.append("requests run on after their clients have left")
            for name in "route_continued engine_preemptions engine_stored_tokens draft_guesses read_ahead_used_tokens image_encoded_tokens model_starts".split():
                counts[name] += int(metric(text, name + "_total"))


def trial(seed, setup, counts):
    """Returns the complaints about one set-up."""
    seeds = [f"{seed}.{i}" for i in range(int(setup["conversations"]))]
    if setup["strategy"] in ("static", "dynamic"):  # These allow no store, so responses end with their process.
        setup = setup | {"store": "none", "sealed": "no"}
    may_chain = setup["store"] != "none" or setup["shape"] == "single"
    with Fleet(setup) as plain:
        ports = {name: plain.serve([name], "--kv-memory", "64M", "--kv-disk", "off", "--speculate", "off", "--read-ahead", "off").port for name in plain.names}
        ports |= {adapter: ports[name] for name in plain.names for adapter in plain.adapters_of(name)}
        expected = {one: converse(one, ports, may_chain) for one in seeds}
    with Fleet(setup) as fleet, concurrent.futures.ThreadPoolExecutor(int(setup["clients"]) + 1) as pool:
        fleet.start()
        done, ports, sizes = threading.Event(), dict.fromkeys(ports, fleet.door.port), []
        disturber = pool.submit(fleet.disturb, random.Random(seed), done, counts)
        try:
            for _ in range(int(setup["rounds"])):
                fleet.problems += filter(None, pool.map(lambda one: converse(one, ports, may_chain, expected[one], counts), seeds))
                if fleet.door.process.poll() is None:
                    sizes.append(fleet.door.size())
        finally:
            done.set()
        disturber.result()
        fleet.check_rest(counts)
        fleet.check_tails(random.Random(seed), counts)
        if len(sizes) > 3:
            print("  MiB and descriptors after each round:", sizes)
            if any(last > 1.25 * middle + 16 for middle, last in zip(sizes[len(sizes) // 2], sizes[-1])):
                fleet.problems.append("memory or descriptors grow")
        if fleet.problems and ARGS.logs:
            for one in fleet.all:
                (fleet.home / f"{one.port}.log").write_text(one.earlier_output + one.output())
            shutil.copytree(fleet.home, f"{ARGS.logs}/{seed}", dirs_exist_ok=True)
        return fleet.problems


def shrink(seed, setup):
    steps = [("upsets", kind) for kind in ["none", *setup["upsets"].split(",")]] + [(name, values[0]) for name, values in CHOICES.items()]
    for name, value in [*steps, ("clients", "1"), ("rounds", "1")]:
        if setup[name] != value and (name != "upsets" or "," in setup[name]) and trial(seed, setup | {name: value}, collections.Counter()):
            setup = setup | {name: value}
    return setup


def main(words=None):
    global ARGS, MODELS
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--seeds", default="1-10")
    parser.add_argument("--set", nargs="*", default=[])
    parser.add_argument("--shrink", action="store_true")
    parser.add_argument("--small-disk", type=os.path.abspath)
    parser.add_argument("--logs", help="a folder for the logs of failed set-ups")
    ARGS = parser.parse_args(words)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    ends, counts, failed = ARGS.seeds.split("-"), collections.Counter(), 0
    seeds = range(int(ends[0]), int(ends[-1]) + 1)
    with tempfile.TemporaryDirectory() as folder:
        MODELS = pathlib.Path(folder)
        write_models(MODELS)
        for seed in seeds:
            rng, began = random.Random(seed), time.time()
            setup = {name: rng.choice(values) for name, values in CHOICES.items()}
            setup |= {"upsets": ",".join(UPSETS), "conversations": "12", "clients": rng.choice("368"), "rounds": "2"} | dict(one.split("=") for one in ARGS.set)
            before = counts["answers"]
            problems = trial(seed, setup, counts)
            failed += bool(problems)
            print("FAIL" if problems else "ok  ", seed, *(f"{k}={v}" for k, v in setup.items()), f"({counts['answers'] - before} answers, {time.time() - began:.0f} s)",
                  *(f"\n  {problem}" for problem in problems[:6]), flush=True)
            if problems and ARGS.shrink:
                print("  still fails with --set", *(f"{k}={v}" for k, v in shrink(seed, setup).items()), flush=True)
    print(dict(+counts))
    print(f"{len(seeds) - failed} passed, {failed} failed")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
