#!/usr/bin/env python3
"""Checks and measures Kvasir on this machine's NVIDIA GPU, within ten minutes.

  gates      the tests that compare the GPU's bits with the CPU's
  sanitizer  some of them under compute-sanitizer, if it is installed
  8B, 1B     prefill and decode with random weights in the shapes of Llama 3.1 8B and Llama 3.2 1B, beside llama.cpp

These parts run only if they are named, and each may take ten minutes more:

  A3B, oss, 4B  the same for Qwen3 30B A3B, gpt-oss-20b and Qwen3.5 4B
  serve         a server of the 8B shape through HTTP, beside llama-server

They need 80 GB of GPU memory, and in the folder for temporary files 18 GB, or 64 GB for A3B.
The exit code is 1 if anything failed, or was stopped by the time limit.
"""
import argparse
import concurrent.futures
import functools
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence

import pack
import random_model
import serving
import model_shapes
import speed
import streams

ROOT = pathlib.Path(__file__).resolve().parents[2]
KVASIR, GPU_TEST, GATE_TEST = (ROOT / "build/release" / name for name in ("kvasir", "src/gpu/gpu_test", "tests/gate_test"))
USUAL_PARTS = ("gates", "sanitizer", "8B", "1B")
PARTS = ("gates", "sanitizer", *model_shapes.SHAPES, "serve")
LIMIT_S = 590
SHARDS = 4
SANITIZED = ((GPU_TEST, "*EveryTiling/R8:*EveryTiling/Q4_K:*EveryTiling/F16"),
             (GATE_TEST, "GpuShapes.WindowsAndCaps:GpuShapes.R8WithShortSpans:GpuShapes.StreamsRead*"))


class Failure(Exception):
    pass


class Bench:
    def __init__(self, llama: pathlib.Path | None, limit_s: float) -> None:
        self.llama = llama
        self.deadline = time.monotonic() + limit_s
        self.failed = False

    def environment(self, program: object) -> dict[str, str]:
        is_peer = self.llama is not None and str(program).startswith(str(self.llama))
        folders = [self.llama if is_peer else ROOT / "lib", os.environ.get("LD_LIBRARY_PATH")]
        return {**os.environ, "LD_LIBRARY_PATH": ":".join(str(each) for each in folders if each)}

    def run(self, command: Sequence[object], **variables: str) -> str:
        words = [str(word) for word in command]
        environment = self.environment(words[0]) | variables
        try:
            done = subprocess.run(words, cwd=ROOT, env=environment, capture_output=True, text=True, errors="replace",
                                  timeout=max(self.deadline - time.monotonic(), 0), check=False)
        except subprocess.TimeoutExpired as error:
            raise Failure(f"{' '.join(words)}: stopped by the time limit") from error
        except OSError as error:
            raise Failure(f"{words[0]}: {error.strerror}") from error
        if done.returncode != 0:
            raise Failure(f"{' '.join(words)}: exit code {done.returncode}\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
        return done.stdout

    def attempt(self, name: str, work: Callable[[], object]) -> None:
        began = time.monotonic()
        try:
            work()
            print(f"{name}: done in {time.monotonic() - began:.0f} s", flush=True)
        except (Failure, streams.Failure) as failure:
            self.failed = True
            print(f"{name}: FAILED: {failure}", flush=True)

    def gates(self) -> None:
        def shard(index: int) -> None:
            for program, tests in ((GPU_TEST, "*"), (GATE_TEST, "Gpu*:LayerShapes.TheGpu*")):
                self.run([program, f"--gtest_filter={tests}", "--gtest_brief=1"], KVASIR_GPU="1",
                         GTEST_TOTAL_SHARDS=str(SHARDS), GTEST_SHARD_INDEX=str(index))

        with concurrent.futures.ThreadPoolExecutor(SHARDS) as pool:
            list(pool.map(shard, range(SHARDS)))

    def sanitize(self) -> None:
        sanitizer = shutil.which("compute-sanitizer") or shutil.which("/usr/local/cuda/bin/compute-sanitizer")
        if sanitizer is None:
            print("compute-sanitizer is left out, because it is not installed")
            return
        commands = [[sanitizer, "--tool", tool, "--error-exitcode", 1, program, f"--gtest_filter={tests}"]
                    for tool in ("memcheck", "racecheck", "synccheck") for program, tests in SANITIZED]
        with concurrent.futures.ThreadPoolExecutor(len(commands)) as pool:
            list(pool.map(lambda command: self.run(command, KVASIR_GPU="1"), commands))

    def measure(self, name: str, shape: model_shapes.Llama, mix: str) -> None:
        with tempfile.TemporaryDirectory() as folder:
            model, rotated = pathlib.Path(folder, f"{mix}.gguf"), pathlib.Path(folder, "R8.gguf")
            random_model.write(shape, mix, model)
            theirs: speed.Figures = {}
            if (llama := self.llama) is not None:
                self.attempt("llama.cpp", lambda: theirs.update(speed.of_llama(self.run, llama, model)))
            print(speed.table(f"{name}, {mix}", speed.of_kvasir(self.run, KVASIR, model, []), theirs), flush=True)
            if mix == "Q8_0":
                self.run([KVASIR, "quantize", model, rotated, "R8", "--allow-requantize"])
                ours = speed.of_kvasir(self.run, KVASIR, rotated, ["--fast"])
                print(speed.table(f"{name}, R8 with r8 beside Q8_0", ours, theirs), flush=True)

    def serve(self) -> None:
        with tempfile.TemporaryDirectory() as folder:
            model, rotated = pathlib.Path(folder, "Q8_0.gguf"), pathlib.Path(folder, "R8.gguf")
            random_model.write(model_shapes.SHAPES["8B"][1], "Q8_0", model)
            self.run([KVASIR, "quantize", model, rotated, "R8", "--allow-requantize"])
            environment = self.environment(KVASIR) | {"XDG_CACHE_HOME": folder}
            ours = serving.of_kvasir([KVASIR, "serve", rotated, "--fast", "--device", "gpu"], environment)
            theirs = {}
            if self.llama is not None and (peer := self.llama / "llama-server").exists():
                theirs = serving.of_llama([peer, "-m", model], self.environment(peer))
            print(serving.table(ours, theirs), flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(prog="./dev bench gpu", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help="only these of " + ", ".join(PARTS))
    parser.add_argument("--llama", type=pathlib.Path, metavar="FOLDER",
                        help="where llama-bench, llama-batched-bench and llama-server are (default: in PATH)")
    parser.add_argument("--pack", type=pathlib.Path, metavar="FILE",
                        help="only write a .tar.xz for another machine, which needs the driver, Python 3.10\n"
                             f"and a glibc as new as this one's; there, start {pack.FOLDER}/run")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"there is no part {min(unknown)}; choose from {', '.join(PARTS)}")
    peer = shutil.which("llama-bench", path=options.llama)
    if peer is None and options.llama is not None:
        parser.error(f"--llama: {options.llama} has no llama-bench")
    llama = None if peer is None else pathlib.Path(peer).resolve().parent
    if llama is None:
        print("llama.cpp is left out, because llama-bench is not in PATH; give --llama FOLDER")
    if options.pack is not None:
        try:
            pack.write(options.pack, ROOT, [KVASIR, GPU_TEST, GATE_TEST], llama)
        except OSError as error:
            parser.error(f"--pack: {error}")
        print(f"wrote {options.pack}; unpack it with `tar xf`, and start {pack.FOLDER}/run")
        return 0

    parts = options.parts or USUAL_PARTS
    bench = Bench(llama, LIMIT_S * (1 + len(set(parts) - set(USUAL_PARTS))))
    try:
        print(bench.run(["nvidia-smi", "--query-gpu=name,driver_version,memory.total", "--format=csv,noheader"]), end="")
    except Failure as failure:
        sys.exit(f"{failure}; this needs an NVIDIA GPU, and --pack FILE makes an archive for a machine with one")
    for part, work in (("gates", bench.gates), ("sanitizer", bench.sanitize)):
        if part in parts:
            bench.attempt(part, work)
    for name, shape, mixes in (entry for part, entry in model_shapes.SHAPES.items() if part in parts):
        for mix in mixes:
            bench.attempt(f"{name}, {mix}", functools.partial(bench.measure, name, shape, mix))
    if "serve" in parts:
        bench.attempt("serve", bench.serve)
    return int(bench.failed)


if __name__ == "__main__":
    sys.exit(main())
