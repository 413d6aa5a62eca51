"""Tiny random Qwen3 models for embeddings and for reranking, in the forms in which such models are published.

tools/make_vector_golden.py records what sentence-transformers and Transformers compute with them. Needs no packages.
"""
import json
import pathlib
from typing import Any

from support.models.family_folder import Tensors, bfloat16, safetensors

GOLDEN = pathlib.Path(__file__).resolve().parents[3] / "golden" / "vectors.json"
WIDTH = 64
PRINTABLE = [*range(33, 127), *range(161, 173), *range(174, 256)]
OTHERS = [byte for byte in range(256) if byte not in PRINTABLE]
MARKS = ["<|endoftext|>", "<|im_start|>", "<|im_end|>", "<think>", "</think>"]
TOKENS = [chr(byte if byte in PRINTABLE else 256 + OTHERS.index(byte)) for byte in range(256)] + ["ye", "yes", "no", *MARKS]

TEXTS = ["The capital of China is Beijing.", "Gravity is a force that attracts two bodies towards each other. " * 3]
QUERY = "What is the capital of China?"
DOCUMENTS = [*TEXTS, "Tea", "", "No {query} here, and no {document}"]
CUT_TEXT, CUT_PAIR = 20, 330  # Tokens.
# The parts of the prompt in the model card of Qwen3-Reranker.
PREFIX = ('<|im_start|>system\nJudge whether the Document meets the requirements based on the Query and the Instruct provided. '
          'Note that the answer can only be "yes" or "no".<|im_end|>\n<|im_start|>user\n')
PAIR = "<Instruct>: {instruction}\n<Query>: {query}\n<Document>: {document}"
SUFFIX = "<|im_end|>\n<|im_start|>assistant\n<think>\n\n</think>\n\n"
INSTRUCTION, OTHER_INSTRUCTION = "Given a web search query, retrieve relevant passages that answer the query", "Find cities"

CHAT_TEMPLATE = "{% for m in messages %}<|im_start|>{{ m.role ~ m.content }}<|im_end|>{% endfor %}{{ 'A:' if add_generation_prompt }}"
PAIR_TEMPLATE = "".join(f'<|im_start|>{{{{ messages | selectattr("role", "eq", "{role}") | map(attribute="content") | first }}}}'
                        for role in ("system", "query", "document")) + "<|im_end|>"


def weights(prefix: str, **heads: int) -> Tensors:
    """`heads` has the rows of each further matrix."""
    matrices = [f"layers.{layer}.{name}_proj" for layer in range(2)
                for name in ("self_attn.q", "self_attn.k", "self_attn.v", "self_attn.o", "mlp.gate", "mlp.up", "mlp.down")]
    norms = ["norm"] + [f"layers.{layer}.{name}" for layer in range(2)
                        for name in ("input_layernorm", "post_attention_layernorm", "self_attn.q_norm", "self_attn.k_norm")]
    table = [(prefix, name, [WIDTH, WIDTH], -200, 200, -10) for name in matrices]
    table += [(prefix, name, [32 if "self_attn" in name else WIDTH], 90, 190, -7) for name in norms]
    table += [(prefix, "embed_tokens", [len(TOKENS), WIDTH], -200, 200, -10)]
    table += [("", name, [rows, WIDTH], -200, 200, -10) for name, rows in heads.items()]
    return {f"{start}{name}.weight": (shape, bfloat16(name, shape, *values)) for start, name, shape, *values in table}


def tokenizer(appended: list[str]) -> dict[str, Any]:
    by_bytes = {"type": "ByteLevel", "add_prefix_space": False, "trim_offsets": False, "use_regex": True}
    single = [{"Sequence": {"id": "A", "type_id": 0}}, *({"SpecialToken": {"id": mark, "type_id": 0}} for mark in appended)]
    template = {"type": "TemplateProcessing", "single": single, "pair": [*single, {"Sequence": {"id": "B", "type_id": 0}}],
                "special_tokens": {mark: {"id": mark, "ids": [TOKENS.index(mark)], "tokens": [mark]} for mark in appended}}
    flags = dict.fromkeys(("single_word", "lstrip", "rstrip", "normalized"), False)
    return {"version": "1.0", "pre_tokenizer": by_bytes, "decoder": by_bytes,
            "added_tokens": [{"id": TOKENS.index(mark), "content": mark, "special": "|" in mark, **flags} for mark in MARKS],
            "post_processor": {"type": "Sequence", "processors": [by_bytes, template]} if appended else by_bytes,
            "model": {"type": "BPE", "vocab": {text: i for i, text in enumerate(TOKENS[:-len(MARKS)])},
                      "merges": [["y", "e"], ["ye", "s"], ["n", "o"]]}}


def modules(*names: str) -> list[dict[str, Any]]:
    package = {"LogitScore": "cross_encoder.modules.logit_score"}
    return [{"idx": i, "name": str(i), "path": f"{i}_{name}" if i else "", "type": f"sentence_transformers.{package.get(name, 'models')}.{name}"}
            for i, name in enumerate(("Transformer", *names))]


def model(tensors: Tensors, architecture: str = "ForCausalLM", *, appended: list[str] | None = None, template: str = CHAT_TEMPLATE,
          files: dict[str, Any] | None = None, **config: Any) -> dict[str, Any]:
    """The files of a folder, by name."""
    sizes = {"hidden_size": WIDTH, "intermediate_size": WIDTH, "head_dim": 32, "num_attention_heads": 2, "num_key_value_heads": 2,
             "num_hidden_layers": 2, "vocab_size": len(TOKENS), "max_position_embeddings": 4096, "rope_theta": 1e6}
    names = {"tokenizer_class": "PreTrainedTokenizerFast", "eos_token": "<|im_end|>", "pad_token": "<|endoftext|>"}
    return {"config.json": {"model_type": "qwen3", "architectures": ["Qwen3" + architecture], "tie_word_embeddings": False,
                            "pad_token_id": TOKENS.index("<|endoftext|>"), **sizes, **config},
            "tokenizer.json": tokenizer(appended or []), "model.safetensors": safetensors(tensors),
            "tokenizer_config.json": names | {"chat_template": template}, **(files or {})}


def embedder(pooling: dict[str, Any], appended: list[str], **files: Any) -> dict[str, Any]:
    return model(weights(""), appended=appended, files={
        "modules.json": modules("Pooling", "Normalize"), "1_Pooling/config.json": {"word_embedding_dimension": WIDTH, **pooling}, **files})


def prompts(kind: str, text: str) -> dict[str, Any]:
    return {"config_sentence_transformers.json": {"model_type": kind, "prompts": {"query": text}, "default_prompt_name": "query"}}


def messages(task: str, output: str, name: str, **options: bool) -> dict[str, Any]:
    """sentence-transformers 6 writes this for each model that has a chat template."""
    method = {"method": "forward", "method_output_name": output}
    return {"sentence_bert_config.json": {"transformer_task": task, "module_output_name": name, "processing_kwargs": {"chat_template": options},
                                          "modality_config": {"text": method, "message": method | {"format": "flat"}}}}


EMBEDDERS = {
    "last": embedder({"pooling_mode_lasttoken": True, "pooling_mode_mean_tokens": False}, ["<|endoftext|>"]),  # As Qwen3-Embedding.
    "mean": embedder({"pooling_mode": "mean"}, ["<|im_end|>"], **prompts("SentenceTransformer", "query: ")),
    "first": embedder({"pooling_mode": "cls"}, []),
    "weighted": embedder({"pooling_mode_weightedmean_tokens": True}, ["<|im_end|>", "<|endoftext|>"]),
    "max": embedder({"pooling_mode": ["max"]}, []),
    "message": embedder({"pooling_mode": "lasttoken"}, ["<|endoftext|>"], **prompts("SentenceTransformer", "Do"),
                        **messages("feature-extraction", "last_hidden_state", "token_embeddings", add_generation_prompt=True)),
}
RERANKERS = {
    "causal": model(weights("model.", lm_head=len(TOKENS))),
    "tied": model(weights("model."), tie_word_embeddings=True),
    "one_label": model(weights("model.", score=1), "ForSequenceClassification", id2label={"0": "LABEL_0"}),
    "two_labels": model(weights("model.", score=2), "ForSequenceClassification"),
    "cross_encoder": model(weights("model.", lm_head=len(TOKENS)), template=PAIR_TEMPLATE, files={
        "modules.json": modules("LogitScore"), "1_LogitScore/config.json": {"true_token_id": ord("1"), "false_token_id": ord("0")},
        **messages("text-generation", "logits", "causal_logits"), **prompts("CrossEncoder", "Rank it")}),
    "any_role": model(weights("model.", score=1), "ForSequenceClassification", id2label={"0": "LABEL_0"}, files={
        "modules.json": modules(), **messages("sequence-classification", "logits", "scores"), **prompts("CrossEncoder", "")}),
}


def write(files: dict[str, Any], folder: pathlib.Path) -> str:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content if isinstance(content, bytes) else json.dumps(content).encode())
    return str(folder)
