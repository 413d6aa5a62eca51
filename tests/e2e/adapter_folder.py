"""Builds the random adapters of tests/golden/adapters.json without packages. tools/make_adapters.py uses it too."""
import json

import family_folder

GOLDEN = family_folder.GOLDEN.parent / "adapters.json"


def family(name):
    return json.loads((family_folder.GOLDEN / f"{name}.json").read_text())


def tensors_of(case, seed=""):
    """Tensors that PEFT ties have the same values. `same` names the first of them, and whether it is transposed."""
    tensors = {}
    for name, (shape, _) in family_folder.tensors_of({"tensors": [[*row, 0, 0, 0] for row in case["tensors"]]}).items():
        source, is_transposed = case["same"].get(name, (name, False))
        data = family_folder.bfloat16(seed + source, shape, -128, 127, -10 if ".lora_" in name else -8)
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
