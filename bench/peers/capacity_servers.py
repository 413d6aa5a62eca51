"""Starts the servers that capacity.py compares. `options` are that script's."""

import argparse
import contextlib
import dataclasses
import functools
import json
import os
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator

import compare
import engines
from capacity_workloads import Workload

VLLM_BLOCK_TOKENS = 32  # As in engines.vllm.


@dataclasses.dataclass
class Running:
    url: str
    pid: int | None  # None for a server that was not started here.


@dataclasses.dataclass
class Candidate:
    start: Callable[[int], contextlib.AbstractContextManager[Running]]  # For so many users.
    restarts: bool = False  # Between the workload's preparation and its users.


@contextlib.contextmanager
def running(server: engines.Server) -> Iterator[Running]:
    with contextlib.closing(server):
        server.wait()
        yield Running(server.url, server.process.pid)


def kv_bytes(options: argparse.Namespace) -> int:
    """What --kv-tokens take in f16."""
    done = subprocess.run([options.kvasir, "inspect", "--json", options.model], stdout=subprocess.PIPE, check=False)
    if done.returncode != 0:
        sys.exit(f"`kvasir inspect {options.model}` failed")
    return int(options.kv_tokens * json.loads(done.stdout)["kv_bytes_per_token"]["f16"])


def kvasir(options: argparse.Namespace, more: list[str], stack: contextlib.ExitStack, restarts: bool = False) -> Candidate:
    """Each point has a new server. They share one disk cache, so that a history is computed only once in a run."""
    # Unlike a folder or a repository, a GGUF file is not converted by --fast alone.
    model = options.model + ":R8" * ("--fast" in more and os.path.isfile(options.model))
    # Artificial text makes a model repeat itself, which n-gram drafts would exploit.
    settings: dict[str, object] = {"--speculate": "off"}
    if "--no-enable-prefix-caching" not in more:
        settings["--kv-disk"] = settings["--responses"] = stack.enter_context(tempfile.TemporaryDirectory())
    if options.kv_tokens:
        settings["--kv-memory"] = kv_bytes(options)
    given = {word.partition("=")[0] for word in more}
    command = [options.kvasir, "serve", model, *more, *(word for pair in settings.items() if pair[0] not in given for word in pair)]
    return Candidate(lambda _: running(engines.Server(command)), restarts)


def llama(workload: Workload, command: list[str], kv_tokens: int | None, users: int) -> contextlib.AbstractContextManager[Running]:
    """Each user has a slot, as far as `kv_tokens` allows."""
    options, context = workload.options, workload.context_tokens()
    program, *more = command
    slots = max(1, min(users, kv_tokens // context)) if kv_tokens else users
    if options.kv_tokens:  # Its prompt cache would be further KV memory.
        more = ["--cache-ram", "0", "--threads-http", str(users + 2), *more]
    return running(engines.llama_server([program, *more], options.model, len(os.sched_getaffinity(0)), None, context, slots))


def vllm(workload: Workload, command: list[str], stack: contextlib.ExitStack) -> Candidate:
    """vLLM needs minutes to compile a model, so one server takes all points, and idles during those of the others."""
    options = workload.options
    python, folder, *more = command
    settings = ["--served-model-name", options.model, "--max-model-len", str(workload.context_tokens()), "--max-num-seqs", "256",
                "--kv-cache-memory-bytes", str(4 << 30), "--enable-prompt-tokens-details"]
    if options.kv_tokens:
        # It keeps one block for itself.
        settings += ["--num-gpu-blocks-override", str(options.kv_tokens // VLLM_BLOCK_TOKENS + 1)]
    server = engines.vllm(compare.program(python), compare.existing(folder), len(os.sched_getaffinity(0)), [*settings, *more])
    started = stack.enter_context(running(server))
    return Candidate(lambda _: contextlib.nullcontext(started))


def candidates(workload: Workload, stack: contextlib.ExitStack) -> dict[str, Candidate]:
    options = workload.options
    if options.url:
        return {options.url: Candidate(lambda _: contextlib.nullcontext(Running(options.url.rstrip("/").removesuffix("/v1"), None)))}
    options.kvasir = compare.program(options.kvasir)
    if not os.path.isabs(options.model) and subprocess.run([options.kvasir, "pull", options.model], stdout=subprocess.DEVNULL).returncode:
        sys.exit(f"`kvasir pull {options.model}` failed")
    found = {"Kvasir": kvasir(options, [], stack)}
    if options.kv_tokens:
        found["Kvasir after a restart"] = kvasir(options, [], stack, restarts=True)
        found["Kvasir --kv-disk off"] = kvasir(options, ["--kv-disk", "off"], stack)
    for more in options.serve:
        found[shlex.join(["Kvasir", *more])] = kvasir(options, more, stack)
    for program, *more in options.llama:
        name, start = shlex.join(["llama-server", *more]), functools.partial(llama, workload, [compare.program(program), *more])
        found[name] = Candidate(functools.partial(start, options.kv_tokens))
        if options.kv_tokens:
            found[f"{name}, with ample memory"] = Candidate(functools.partial(start, None))
    for command in options.vllm:
        found[shlex.join(["vLLM", *command[2:]])] = vllm(workload, command, stack)
    return found
