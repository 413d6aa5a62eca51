"""Builds the random adapters of tests/golden/adapters.json without packages. tools/make_adapters.py uses it too."""
import json

import encoder_folders
import family_folder
import vector_folders

GOLDEN = family_folder.GOLDEN.parent / "adapters.json"
CLASSIFIERS = GOLDEN.with_name("classifier-adapters.json")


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
