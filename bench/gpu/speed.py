"""The speed of whole steps on a GPU: Kvasir's engine beside llama.cpp's own benchmarks."""
import json
import pathlib
import statistics
from collections.abc import Callable, Sequence

Command = Callable[[Sequence[object]], str]  # Runs a program, and returns its output.
Figures = dict[str, tuple[float, float]]  # Tokens/s and their spread, by case.

SHORT, LONG, PROMPT = 1024, 32768, 2048
STREAMS = (32, 256)
STEPS, REPEATS = 32, 3


def prefill(tokens: int) -> str:
    return f"prefill of {tokens:,}"


def decode(streams: int, context: int) -> str:
    return f"{streams} stream{'s' * (streams > 1)} behind {context:,}"


CASES = (prefill(PROMPT), prefill(LONG), decode(1, SHORT), decode(1, LONG), *(decode(count, SHORT) for count in STREAMS))


def summary(samples: Sequence[float]) -> tuple[float, float]:
    median = statistics.median(samples)
    return median, (max(samples) - min(samples)) / median


def of_kvasir(run: Command, kvasir: pathlib.Path, model: pathlib.Path, options: Sequence[str]) -> Figures:
    figures = {}
    for prompt, context, batches in ((PROMPT, SHORT, (1, *STREAMS)), (LONG, LONG, (1,))):
        found = json.loads(run([kvasir, "bench", "model", model, "--device", "gpu", "--json", "-r", REPEATS, "-n", STEPS,
                                "-p", prompt, "--context", context, "-b", ",".join(map(str, batches)), *options]))
        figures[prefill(prompt)] = (found["prefill"]["prefill_tok_s"], found["prefill"]["spread"])
        for row in found["decode"]:
            figures[decode(row["batch"], context)] = (row["decode_tok_s"], row["spread"])
    return figures


def of_llama(run: Command, folder: pathlib.Path, model: pathlib.Path) -> Figures:
    figures = {}
    single = [folder / "llama-bench", "-m", model, "-fa", 1, "-ub", PROMPT, "-o", "json"]
    for options in (["-p", f"{PROMPT},{LONG}", "-n", 0, "-r", 2], ["-p", 0, "-n", STEPS, "-d", f"{SHORT},{LONG}", "-r", REPEATS]):
        for row in json.loads(run([*single, *options])):
            figures[prefill(row["n_prompt"]) if row["n_prompt"] else decode(1, row["n_depth"])] = summary(row["samples_ts"])
    samples: dict[int, list[float]] = {}
    for streams, repeats in zip(STREAMS, (REPEATS, 1)):  # Each repetition prefills all prompts again.
        lines = run([folder / "llama-batched-bench", "-m", model, "-fa", "on", "-ub", PROMPT, "-c", streams * (SHORT + 256),
                     "-npp", SHORT, "-ntg", STEPS, "-npl", ",".join([str(streams)] * repeats), "--output-format", "jsonl"])
        for row in (json.loads(line) for line in lines.splitlines() if line.startswith("{")):
            samples.setdefault(row["pl"], []).append(row["speed_tg"])
    return figures | {decode(streams, SHORT): summary(speeds) for streams, speeds in samples.items()}


def table(title: str, ours: Figures, theirs: Figures) -> str:
    def cell(figures: Figures, case: str) -> str:
        return f"{figures[case][0]:,.0f} ± {50 * figures[case][1]:.0f} %" if case in figures else "-"

    lines = [f"| {title}, tokens/s | Kvasir | llama.cpp | ratio |", "|---|---|---|---|"]
    for case in CASES:
        ratio = f"{ours[case][0] / theirs[case][0]:.2f}" if case in ours and case in theirs else "-"
        lines.append(f"| {case} | {cell(ours, case)} | {cell(theirs, case)} | {ratio} |")
    return "\n".join(lines)
