"""Random models with draft heads, and their guesses."""

import json

from support import family_logits
from support.models import family_folder

HEADS = family_folder.GOLDEN.parent / "heads"
MTP, ASSISTED = ["qwen3_5", "qwen3_5_moe", "glm4_moe", "glm4_moe_lite", "deepseek_v3"], ["gemma4", "gemma4_e"]
PROMPT = [3 + i * i % 59 for i in range(170)]


def imitating(family, head):
    """The tensors of a model whose layers add little to the embedding, and of an MTP layer that is therefore often right."""
    quiet = [[*entry[:-1], entry[-1] - 3 * any(name in entry[0] for name in ("o_proj", "out_proj", "down_proj", "eh_proj", ".fc."))]
             for entry in family["tensors"] + head["tensors"]]
    tensors = family_folder.tensors_of({"tensors": quiet})
    embedding_norm, _, joining, last_norm = (entry[0] for entry in head["tensors"][-4:])
    (width, columns), data = tensors[joining]
    data = bytearray(data)
    for row in range(width):
        data[2 * row * columns:2 * (row * columns + width)] = bytes(2 * row) + b"\xb3\x3e" + bytes(2 * (width - row - 1))  # 0.35
    one = b"\0\0" if joining.startswith("mtp.") else b"\x80\x3f"  # Qwen adds 1 to its norms.
    return tensors | {joining: ([width, columns], bytes(data)), embedding_norm: ([width], one * width),
                      last_norm: tensors.get("model.norm.weight") or tensors["model.language_model.norm.weight"]}


class HeadTest(family_logits.FamilyTest):
    def files(self, name, change=lambda tensors: tensors, imitates=False):
        """(family, head, arguments that load the two from folders)"""
        family, head = family_logits.golden_family(name), json.loads((HEADS / f"{name}.json").read_text())
        head["tensors"] = change(head["tensors"])
        if name in ASSISTED:
            return family, head, [self.folder(family), "--draft", self.folder(head)]
        if imitates:
            return family, head, [self.folder(head, imitating(family, head))]
        return family, head, [self.folder({"config": head["config"], "tensors": family["tensors"] + head["tensors"]})]

    def folder(self, family, tensors=None):
        folder = self.work / str(len(list(self.work.iterdir())))
        family_folder.write_folder(family | {"tensors": []} if tensors else family, folder)
        if tensors:
            (folder / "model.safetensors").write_bytes(family_folder.safetensors(tensors))
        return str(folder)

    def guesses(self, arguments, family, positions):
        result = self.works("logits", *map(str, arguments), "--tokens", ",".join(map(str, family["tokens"])), "--guesses", "3",
                            "--positions", ",".join(map(str, positions)), "--threads", "2")
        rows = json.loads(result.stdout)["positions"]
        return [[logit for _, logit in sorted(zip(row["ids"], row["logits"]))] for row in rows], rows[-1]["cached_tokens"]

    def error(self, found, head):
        return max(abs(a - b) for p, q in zip(head["logits"], found, strict=True) for a, b in zip(p, q, strict=True))

    def answer(self, arguments, *options):
        result = self.works("run", *arguments, "--prompt-tokens", ",".join(map(str, PROMPT[:40])), "-n", "60", "--ignore-eos",
                            "--json", "--threads", "2", "--temperature", "2", "--seed", "5", *options)
        return json.loads(result.stdout), result.stderr.decode()
