"""The shapes of released models: their GGUF keys and tensors."""
import dataclasses
import enum

Value = int | float | str | list[int] | list[bool]


class Role(enum.Enum):
    USUAL = enum.auto()
    BETTER = enum.auto()  # Mixes such as Q4_K_M give these matrices more bits.
    EXPERTS = enum.auto()  # Those that are released in MXFP4.
    ONES = enum.auto()  # This and the next ones are floats.
    SMALL = enum.auto()
    DECAYS = enum.auto()


Tensors = dict[str, tuple[list[int], Role]]  # With the columns first.


@dataclasses.dataclass(frozen=True)
class Llama:
    layers: int
    width: int
    heads: int
    kv_heads: int
    head: int
    ffn: int
    tokens: int = 128256
    architecture = "llama"

    def keys(self) -> dict[str, Value]:
        return {"block_count": self.layers, "embedding_length": self.width, "feed_forward_length": self.ffn,
                "context_length": 131072, "attention.head_count": self.heads, "attention.head_count_kv": self.kv_heads,
                "attention.key_length": self.head, "attention.value_length": self.head,
                "attention.layer_norm_rms_epsilon": 1e-5, "rope.freq_base": 5e5}

    def tensors(self) -> Tensors:
        found = {"token_embd.weight": ([self.width, self.tokens], Role.USUAL), "output_norm.weight": ([self.width], Role.ONES),
                 "output.weight": ([self.width, self.tokens], Role.BETTER)}
        eighth = self.layers // 8
        for i in range(self.layers):
            varying = Role.BETTER if i < eighth or i >= 7 * eighth or (i - eighth) % 3 == 2 else Role.USUAL
            found |= {f"blk.{i}.{name}": tensor for name, tensor in (self.mixer(i, varying) | self.network(varying)).items()}
        return found

    def mixer(self, _layer: int, varying: Role) -> Tensors:
        queries, keys = self.heads * self.head, self.kv_heads * self.head
        return {"attn_norm.weight": ([self.width], Role.ONES), "attn_q.weight": ([self.width, queries], Role.USUAL),
                "attn_k.weight": ([self.width, keys], Role.USUAL), "attn_v.weight": ([self.width, keys], varying),
                "attn_output.weight": ([queries, self.width], Role.USUAL)}

    def network(self, varying: Role) -> Tensors:
        return {"ffn_norm.weight": ([self.width], Role.ONES), "ffn_gate.weight": ([self.width, self.ffn], Role.USUAL),
                "ffn_up.weight": ([self.width, self.ffn], Role.USUAL), "ffn_down.weight": ([self.ffn, self.width], varying)}

    def head_norms(self) -> Tensors:
        return {f"attn_{part}_norm.weight": ([self.head], Role.ONES) for part in "qk"}


@dataclasses.dataclass(frozen=True)
class Qwen3Moe(Llama):
    experts: int = 128
    used: int = 8
    architecture = "qwen3moe"

    def keys(self) -> dict[str, Value]:
        return super().keys() | {"expert_count": self.experts, "expert_used_count": self.used,
                                 "expert_feed_forward_length": self.ffn}

    def mixer(self, layer: int, varying: Role) -> Tensors:
        return super().mixer(layer, varying) | self.head_norms()

    def network(self, varying: Role) -> Tensors:
        return {"ffn_norm.weight": ([self.width], Role.ONES)} | self.routed(Role.USUAL, varying)

    def routed(self, usual: Role, down: Role) -> Tensors:
        return {"ffn_gate_inp.weight": ([self.width, self.experts], Role.SMALL),
                "ffn_gate_exps.weight": ([self.width, self.ffn, self.experts], usual),
                "ffn_up_exps.weight": ([self.width, self.ffn, self.experts], usual),
                "ffn_down_exps.weight": ([self.ffn, self.width, self.experts], down)}


def biases(matrices: Tensors) -> Tensors:
    return {name.replace("weight", "bias"): (dims[1:], Role.SMALL) for name, (dims, _) in matrices.items() if len(dims) > 1}


@dataclasses.dataclass(frozen=True)
class GptOss(Qwen3Moe):
    architecture = "gpt-oss"

    def keys(self) -> dict[str, Value]:
        return super().keys() | {"attention.sliding_window": 128, "rope.scaling.type": "yarn", "rope.scaling.factor": 32.0,
                                 "rope.scaling.original_context_length": 4096}

    def mixer(self, layer: int, varying: Role) -> Tensors:
        plain = Llama.mixer(self, layer, varying)
        return plain | biases(plain) | {"attn_sinks.weight": ([self.heads], Role.SMALL)}

    def network(self, _varying: Role) -> Tensors:
        routed = self.routed(Role.EXPERTS, Role.EXPERTS)
        return {"post_attention_norm.weight": ([self.width], Role.ONES)} | routed | biases(routed)


@dataclasses.dataclass(frozen=True)
class Qwen35(Llama):
    key_heads: int = 16
    value_heads: int = 32
    state: int = 128
    architecture = "qwen35"

    def keys(self) -> dict[str, Value]:
        return super().keys() | {
            "rope.dimension_count": 64, "rope.dimension_sections": [11, 11, 10, 0], "full_attention_interval": 4,
            "ssm.conv_kernel": 4, "ssm.state_size": self.state, "ssm.group_count": self.key_heads,
            "ssm.time_step_rank": self.value_heads, "ssm.inner_size": self.value_heads * self.state}

    def mixer(self, layer: int, varying: Role) -> Tensors:
        if layer % 4 == 3:
            gated: Tensors = {"attn_q.weight": ([self.width, 2 * self.heads * self.head], Role.USUAL)}
            return super().mixer(layer, varying) | self.head_norms() | gated
        values, heads = self.value_heads * self.state, self.value_heads
        channels = values + 2 * self.key_heads * self.state
        return {"attn_norm.weight": ([self.width], Role.ONES), "attn_qkv.weight": ([self.width, channels], Role.USUAL),
                "attn_gate.weight": ([self.width, values], Role.USUAL), "ssm_out.weight": ([values, self.width], Role.USUAL),
                "ssm_alpha.weight": ([self.width, heads], Role.USUAL), "ssm_beta.weight": ([self.width, heads], Role.USUAL),
                "ssm_conv1d.weight": ([4, channels], Role.SMALL), "ssm_a": ([heads], Role.DECAYS),
                "ssm_dt.bias": ([heads], Role.SMALL), "ssm_norm.weight": ([self.state], Role.ONES)}

    def network(self, varying: Role) -> Tensors:
        return {name.replace("ffn_norm", "post_attention_norm"): tensor for name, tensor in super().network(varying).items()}


# By the name of their part of the benchmark: the title, the shape and its mixes of formats.
SHAPES = {"8B": ("Llama 3.1 8B", Llama(32, 4096, 32, 8, 128, 14336), ("Q8_0", "Q4_K_M")),
          "1B": ("Llama 3.2 1B", Llama(16, 2048, 32, 8, 64, 8192), ("Q8_0", "Q4_K_M")),
          "A3B": ("Qwen3 30B A3B", Qwen3Moe(48, 2048, 32, 4, 128, 768, 151936), ("Q8_0", "Q4_K_M")),
          "oss": ("gpt-oss-20b", GptOss(24, 2880, 64, 8, 64, 2880, 201088, experts=32, used=4), ("Q8_0", "MXFP4")),
          "4B": ("Qwen3.5 4B", Qwen35(32, 2560, 16, 4, 256, 9216, 248320), ("Q8_0", "Q4_K_M"))}
