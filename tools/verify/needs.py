"""How long the scored prompt is, and how much memory and disk the run takes."""

import dataclasses
import math
import pathlib
import shutil
from typing import Any

from huggingface_hub.constants import HF_HUB_CACHE
from model_files import ModelFiles
from outcome import NOT_JUDGED, Stop

GB = 1e9
# A prompt's cost is its tokens times the model's parameters. At LONG_COST, each of the six passes over it takes minutes on
# two cores, which is spent only to get past a window or a checkpoint.
USUAL_COST, LONG_COST = 1.5e12, 6e12
MIN_TOKENS, USUAL_TOKENS, MAX_TOKENS = 512, 2048, 8400
TOKENS_BEYOND = 128  # So many tokens follow a window or a checkpoint.
BLOCK_TOKENS = 16
TORCH_BYTES = 6 * GB  # PyPI's torch brings CUDA's libraries.


@dataclasses.dataclass
class Needs:
    tokens: int
    reach: str  # What a prompt of that length passes, or fails to pass.
    memory_bytes: float
    download_bytes: float
    temporary_bytes: float

    def __str__(self) -> str:
        return (f"{self.memory_bytes / GB:.1f} GB of memory; on disk {self.download_bytes / GB:.1f} GB for the download, "
                f"{self.temporary_bytes / GB:.1f} GB while it runs, and once {TORCH_BYTES / GB:.0f} GB for Transformers")


def landmarks(files: ModelFiles, report: dict[str, Any]) -> dict[str, int]:
    """The distances beyond which Kvasir takes other paths than for a short prompt."""
    found = {}
    # The window is read from config.json, so that the prompt also passes one that Kvasir has overlooked.
    config = files.text_config()
    if isinstance(config.get("sliding_window"), int) and config.get("use_sliding_window") is not False:
        found["sliding window"] = config["sliding_window"]
    # A checkpoint is taken at a block's end, whenever the KV since the last one is as large as a state.
    if report["state_bytes"] and (block_bytes := BLOCK_TOKENS * report["kv_bytes_per_token"]["f16"]):
        found["checkpoint interval"] = BLOCK_TOKENS * math.ceil(report["state_bytes"] / block_bytes)
    return found


def memory_for(tokens: int, parameters: int, heads: int) -> float:
    """Transformers needs the most: the weights, its libraries, the activations, and two matrices of scores for each head."""
    return 4.2 * parameters + 1.5 * GB + 0.5e6 * tokens + 8 * heads * tokens**2


def estimate(files: ModelFiles, report: dict[str, Any], free_memory_bytes: int) -> Needs:
    """`report` comes from `kvasir inspect --json`. The prompt grows to pass a landmark only if the memory allows that."""
    parameters, heads = report["parameter_count"], files.text_config().get("num_attention_heads", 32)
    context = report["config"]["context_length"] - 32  # Leaves room for an answer.
    tokens = min(max(MIN_TOKENS, int(USUAL_COST / parameters)), USUAL_TOKENS, context)
    affordable = min(max(tokens, int(LONG_COST / parameters)), MAX_TOKENS, context)
    reach = ""
    for name, distance in landmarks(files, report).items():
        wanted = max(tokens, distance + TOKENS_BEYOND)
        is_passed = wanted <= affordable and memory_for(wanted, parameters, heads) <= free_memory_bytes
        tokens = wanted if is_passed else tokens
        reach += f", {'past' if is_passed else 'short of'} the {name} of {distance:,}"
    # One quantized copy at a time, and the prompt's KV.
    kv_bytes = tokens * (report["kv_bytes_per_token"]["f16"] + report["window_kv_bytes_per_token"]["f16"])
    temporary_bytes = 1.1 * parameters + 2 * kv_bytes + 4 * report["state_bytes"]
    return Needs(tokens, reach, memory_for(tokens, parameters, heads), sum(files.missing.values()), temporary_bytes)


def check_room(needs: Needs, free_memory_bytes: int, work: pathlib.Path) -> None:
    if needs.memory_bytes > free_memory_bytes:
        raise Stop(NOT_JUDGED, f"only {free_memory_bytes / GB:.1f} GB of memory are available; try a smaller model of the same family")
    for folder, wanted in ((HF_HUB_CACHE, needs.download_bytes), (work, needs.temporary_bytes)):
        if wanted and (free := shutil.disk_usage(folder).free) < wanted:
            raise Stop(NOT_JUDGED, f"only {free / GB:.1f} GB are free in {folder}; make room there")
