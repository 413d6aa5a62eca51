"""Tiny random text encoders of every family, with each kind of head and pooling.

tools/make_encoder_golden.py records the shapes of their tensors, and their results in float64. Needs no packages.
"""
import pathlib
import random
import string
from typing import Any

from support.models.family_folder import bfloat16, safetensors
from support.models.vector_folders import modules

GOLDEN = pathlib.Path(__file__).resolve().parents[3] / "golden" / "encoders.json"
TOKENS = ["[CLS]", "[PAD]", "[SEP]", "[UNK]", *string.ascii_lowercase]
LIMIT = 300
QUERY = "w h y"
# The last text has several runs of rows, chunks of keys and windows, and every bucket of distances.
TEXTS = [" ".join(random.Random(size).choices(string.ascii_lowercase, k=size)) for size in (1, 17, 290)]
Files = dict[str, Any]

TOKENIZER = {"version": "1.0", "pre_tokenizer": {"type": "BertPreTokenizer"},
             "normalizer": {"type": "BertNormalizer", "clean_text": True, "handle_chinese_chars": True, "lowercase": True},
             "added_tokens": [{"id": i, "content": text, "special": True, "single_word": False, "lstrip": False, "rstrip": False,
                               "normalized": False} for i, text in enumerate(TOKENS[:4])],
             "post_processor": {"type": "BertProcessing", "cls": ["[CLS]", 0], "sep": ["[SEP]", 2]},
             "model": {"type": "WordPiece", "unk_token": "[UNK]", "continuing_subword_prefix": "##", "max_input_chars_per_word": 100,
                       "vocab": {text: i for i, text in enumerate(TOKENS)}}}


def weights(shapes: dict[str, list[int]]) -> bytes:
    """A star in a name stands for each of the two layers."""
    def values(name: str, shape: list[int]) -> tuple[int, int, int]:
        return (60, 160, -7) if len(shape) == 1 and name.endswith("weight") else (-200, 200, -7 if "relative" in name else -10)

    named = {name.replace("*", layer): shape for name, shape in shapes.items() for layer in "01"}
    return safetensors({name: (shape, bfloat16(name, shape, *values(name, shape))) for name, shape in named.items()})


def encoder(model_type: str, **config: Any) -> Files:
    sizes = ({"dim": 64, "hidden_dim": 128, "n_heads": 2, "n_layers": 2} if model_type == "distilbert" else
             {"hidden_size": 64, "intermediate_size": 128, "num_attention_heads": 2, "num_hidden_layers": 2})
    return {"config.json": {"model_type": model_type, "vocab_size": len(TOKENS), "max_position_embeddings": 320, "pad_token_id": 1,
                            **sizes, **config},
            "tokenizer.json": TOKENIZER,
            "tokenizer_config.json": {"tokenizer_class": "PreTrainedTokenizerFast", "pad_token": "[PAD]", "model_max_length": LIMIT}}


def embedder(model_type: str, pooling: str, *activations: str, **config: Any) -> Files:
    """It has a Dense module for each activation."""
    files = encoder(model_type, **config)
    width = config.get("hidden_size", 64)
    files["modules.json"] = modules("Pooling", *["Dense"] * len(activations), "Normalize")
    files["1_Pooling/config.json"] = {"word_embedding_dimension": width, "pooling_mode": pooling}
    for i, name in enumerate(activations, 2):
        files[f"{i}_Dense/config.json"] = {"in_features": width, "out_features": width - 8, "activation_function": f"torch.nn.{name}"}
        files[f"{i}_Dense/model.safetensors"] = weights({"linear.weight": [width - 8, width], "linear.bias": [width - 8]})
        width -= 8
    return files


def scorer(model_type: str, pooling: str, **config: Any) -> Files:
    """A reranker whose head is a list of modules, like that of the ettin rerankers."""
    files = encoder(model_type, **config)
    files["config_sentence_transformers.json"] = {"model_type": "CrossEncoder"}
    files["modules.json"] = modules("Pooling", "Dense", "LayerNorm", "Dense")
    files["1_Pooling/config.json"] = {"word_embedding_dimension": 64, "pooling_mode": pooling}
    files["2_Dense/config.json"] = {"in_features": 64, "out_features": 48, "bias": False, "activation_function": "torch.nn.GELU"}
    files["2_Dense/model.safetensors"] = weights({"linear.weight": [48, 64]})
    files["3_LayerNorm/config.json"] = {"dimension": 48}
    files["3_LayerNorm/model.safetensors"] = weights({"norm.weight": [48], "norm.bias": [48]})
    files["4_Dense/config.json"] = {"in_features": 48, "out_features": 1, "activation_function": "torch.nn.Identity",
                                    "module_output_name": "scores"}
    files["4_Dense/model.safetensors"] = weights({"linear.weight": [1, 48], "linear.bias": [1]})
    return files


def classifier(model_type: str, name: str, labels: str, **config: Any) -> Files:
    return encoder(model_type, architectures=[name + "ForSequenceClassification"], id2label=dict(enumerate(labels)), **config)


MODERN: Files = {"local_attention": 20, "global_rope_theta": 5000.0, "local_rope_theta": 100.0}
MODELS = {
    "bert": embedder("bert", "cls"),
    "bert with odd sizes": embedder("bert", "weightedmean", "Tanh", hidden_size=78, num_attention_heads=3, intermediate_size=100,
                                    hidden_act="relu", layer_norm_eps=0.01),
    "bert reranker": classifier("bert", "Bert", "a"),
    "distilbert": embedder("distilbert", "mean", "Tanh"),
    "distilbert classifier": classifier("distilbert", "DistilBert", "abc"),
    "roberta": embedder("roberta", "max", type_vocab_size=1),
    "xlm-roberta classifier": classifier("xlm-roberta", "XLMRoberta", "ab", type_vocab_size=1),
    "mpnet": embedder("mpnet", "mean"),
    "mpnet classifier": classifier("mpnet", "MPNet", "abc"),
    "nomic-bert": embedder("nomic_bert", "lasttoken"),
    "modernbert": embedder("modernbert", "cls", **MODERN),
    "modernbert reranker": classifier("modernbert", "ModernBert", "a", **MODERN, classifier_pooling="mean", classifier_activation="silu",
                                      norm_bias=True, mlp_bias=True, attention_bias=True),
    "ettin reranker": scorer("modernbert", "cls", **MODERN),
    "ettin's mean reranker": scorer("modernbert", "mean", **MODERN),
    "embeddinggemma": embedder("gemma3_text", "mean", "Identity", "Identity", use_bidirectional_attention=True, sliding_window=20,
                               layer_types=["sliding_attention", "full_attention"], num_attention_heads=4, num_key_value_heads=2),
}
