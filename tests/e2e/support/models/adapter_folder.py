"""Builds the random adapters of tests/golden/adapters.json without packages. tools/make_adapters.py uses it too."""
import json
import re
import struct

from support.models import encoder_folders, family_folder, vector_folders
import gguf_file

GOLDEN = family_folder.GOLDEN.parent / "adapters.json"
CLASSIFIERS = GOLDEN.with_name("classifier-adapters.json")
BF16 = 30  # In GGUF files.


def family(name):
    return json.loads((family_folder.GOLDEN / f"{name}.json").read_text())


def write_classifier_base(name, folder):
    """The base of a classifier is a text encoder of tests/golden/encoders.json, or a decoder."""
    if name == "decoder":
        return vector_folders.write(vector_folders.RERANKERS["causal"], folder)
    weights = encoder_folders.weights(json.loads(encoder_folders.GOLDEN.read_text())[name]["shapes"])
    return vector_folders.write(encoder_folders.MODELS[name] | {"model.safetensors": weights}, folder)


def tensors_of(case, seed=""):
    """Tensors that PEFT ties have the same values. `same` names the first of them, and whether it is transposed."""
    tensors = {}
    for name, (shape, _) in family_folder.tensors_of({"tensors": [[*row, 0, 0, 0] for row in case["tensors"]]}).items():
        source, is_transposed = case["same"].get(name, (name, False))
        values = (60, 160, -7) if "magnitude" in name else (-128, 127, -10 if ".lora_" in name else -8)
        data = family_folder.bfloat16(seed + source, shape, *values)
        if is_transposed:
            data = b"".join(memoryview(data).cast("H")[row::shape[0]].tobytes() for row in range(shape[0]))
        tensors[name] = shape, data
    return tensors


def write_adapter(case, folder, base, tensors=None, **settings):
    folder.mkdir(exist_ok=True)
    config = case["config"] | {"base_model_name_or_path": str(base)} | settings
    (folder / "adapter_config.json").write_text(json.dumps(config))
    (folder / "adapter_model.safetensors").write_bytes(family_folder.safetensors(tensors_of(case) if tensors is None else tensors))
    return folder


def random_factors(matrices, names, rank, seed):
    """A and B for each of `matrices`, which maps names to shapes. `names` makes their names."""
    return {names(name, factor): (shape, family_folder.bfloat16(seed + name + factor, shape, -128, 127, -10))
            for name, (rows, cols) in matrices.items() for factor, shape in (("A", [rank, cols]), ("B", [rows, rank]))}


def write_random_adapter(folder, base, rank=4, **settings):
    """Changes each matrix in the layers of the folder `base` that an adapter may change per request."""
    with (base / "model.safetensors").open("rb") as file:
        header = json.loads(file.read(struct.unpack("<Q", file.read(8))[0]))
    linear = r"(?!.*(vis|audio|mtp|expert|index|ple\.|kv_b_proj)).*layers\.\d+\..*\.(\w+_proj\w*|w[123])\.weight"
    matrices = {name: entry["shape"] for name, entry in header.items() if re.fullmatch(linear, name) and len(entry["shape"]) == 2}
    if any("router.proj" in name for name in header):  # Gemma 4's dense network counts as a shared expert.
        matrices = {name: shape for name, shape in matrices.items() if ".mlp." not in name}
    tensors = random_factors(matrices, lambda name, factor: f"base_model.model.{name[:-7]}.lora_{factor}.weight", rank, folder.name)
    return write_adapter({"config": {"peft_type": "LORA", "r": rank, "lora_alpha": 2 * rank}}, folder, base, tensors, **settings)


def write_gguf_adapter(path, base, kinds, invocation=(), rank=4):
    """Changes the matrices of the GGUF file `base` whose names end in one of `kinds`."""
    keys, tensors = gguf_file.read(base)
    matrices = {name: dims[::-1] for name, (dims, _, _) in tensors.items() if name.split(".")[-2] in kinds}
    factors = random_factors(matrices, lambda name, factor: f"{name}.lora_{factor.lower()}", rank, path.stem)
    fields = {"general.architecture": keys["general.architecture"], "general.type": [gguf_file.STRING, "adapter"],
              "adapter.type": [gguf_file.STRING, "lora"], "adapter.lora.alpha": [gguf_file.F32, 2.0 * rank],
              "adapter.alora.invocation_tokens": [gguf_file.ARRAY, [gguf_file.U32, list(invocation)]]}
    path.write_bytes(gguf_file.file_bytes(fields, {name: (shape[::-1], BF16, data) for name, (shape, data) in factors.items()}))
    return path
