"""The families that make_hub_families.py writes: one entry each, with the settings of Transformers.

`mistakes` are other settings that must change the logits. Otherwise the test would not notice them in Kvasir either.
"""
from typing import Any

Settings = dict[str, Any]
SWA, FULL, LINEAR = "sliding_attention", "full_attention", "linear_attention"
COMMON: Settings = dict(hidden_size=128, intermediate_size=192, num_hidden_layers=3, num_attention_heads=4,
              num_key_value_heads=2, max_position_embeddings=1024, tie_word_embeddings=True,
              bos_token_id=1, eos_token_id=2, pad_token_id=2)
FAMILIES: dict[str, Settings] = {}
WITHOUT_CONVERTER = {"qwen4", "inkling2_loop"}


def family(name: str, model_type: str, mistakes: Any = (), outer: Any = None, published: Any = (),
           **settings: Any) -> None:
    """`outer`: (model type, settings) of the image model in which this text model is published.

    `published`: entries of config.json as the released folders spell them. None removes an entry.
    """
    FAMILIES[name] = dict(type=model_type, settings=COMMON | settings, mistakes=dict(mistakes), outer=outer,
                          published=dict(published))


def rope(kind: str = "default", theta: float = 5000.0, **more: Any) -> Settings:
    return dict(rope_type=kind, rope_theta=theta, **more)


def yarn(original: int = 256, **more: Any) -> Settings:
    return rope("yarn", factor=1024 / original, original_max_position_embeddings=original, **more)


PLAIN_ROPE: Settings = dict(rope_parameters=rope())
OTHER_BASE: Settings = dict(rope_parameters=rope(theta=10000.0))
WINDOW: Settings = dict(sliding_window=24)
WIDER: Settings = dict(sliding_window=25)
FEWER: Settings = dict(num_experts_per_tok=2)
EXPERTS: Settings = dict(num_experts_per_tok=3, moe_intermediate_size=64)
SIGMOID: Settings = EXPERTS | dict(n_routed_experts=8, n_shared_experts=1, routed_scaling_factor=1.8, norm_topk_prob=True)
SIGMOID_MISTAKES: Settings = FEWER | dict(routed_scaling_factor=1.0, norm_topk_prob=False)
DELTA: Settings = dict(num_hidden_layers=4, layer_types=[LINEAR] * 3 + [FULL], head_dim=64, linear_key_head_dim=32,
             linear_value_head_dim=32, linear_num_key_heads=2, linear_num_value_heads=4)
DELTA_EXPERTS: Settings = DELTA | EXPERTS | dict(num_experts=8, shared_expert_intermediate_size=96)
MROPE: Settings = dict(rope_parameters=rope(partial_rotary_factor=0.25, mrope_section=[3, 3, 2], mrope_interleaved=True))
QWEN_IMAGES: Settings = dict(vision_config=dict(depth=1, hidden_size=32, intermediate_size=32, num_heads=2,
                                      out_hidden_size=128, num_position_embeddings=16, deepstack_visual_indexes=[]))
LATENT: Settings = dict(num_key_value_heads=4, q_lora_rank=96, kv_lora_rank=64, qk_rope_head_dim=32, qk_nope_head_dim=32,
              v_head_dim=64, first_k_dense_replace=1, tie_word_embeddings=False)
GRANITE: Settings = dict(embedding_multiplier=4.0, residual_multiplier=0.6, attention_multiplier=0.125, logits_scaling=1.25)
GEMMA: Settings = WINDOW | dict(head_dim=64, query_pre_attn_scalar=64)
GEMMA4: Settings = WINDOW | dict(head_dim=32, global_head_dim=64, final_logit_softcapping=30.0)
GEMMA4_LARGE: Settings = GEMMA4 | dict(layer_types=[SWA, SWA, FULL], hidden_size_per_layer_input=0, attention_k_eq_v=True,
                             num_global_key_value_heads=1)
UNTIED: Settings = dict(tie_word_embeddings=False)

family("llama", "llama", PLAIN_ROPE, **UNTIED, rope_parameters=rope(
    "llama3", factor=8.0, low_freq_factor=1.0, high_freq_factor=4.0, original_max_position_embeddings=64))
family("mistral", "mistral", OTHER_BASE, head_dim=64, sliding_window=None, **PLAIN_ROPE)
family("qwen2", "qwen2", OTHER_BASE, **PLAIN_ROPE)
family("qwen3", "qwen3", OTHER_BASE, head_dim=64, **PLAIN_ROPE)
family("qwen3_yarn", "qwen3", PLAIN_ROPE, head_dim=64, rope_parameters=yarn())
family("gemma2", "gemma2", WIDER | dict(attn_logit_softcapping=50.0, final_logit_softcapping=30.0), **GEMMA,
       num_hidden_layers=5, attn_logit_softcapping=3.0, final_logit_softcapping=20.0)
family("gemma3", "gemma3_text", WIDER | dict(rope_parameters={SWA: rope(theta=1e4), FULL: rope(theta=1e6)}), **GEMMA,
       num_hidden_layers=6, rope_parameters={SWA: rope(theta=1e4), FULL: rope("linear", 1e6, factor=8.0)})
family("phi3", "phi3", WIDER, **WINDOW, **UNTIED, original_max_position_embeddings=1024,
       rope_parameters=rope(original_max_position_embeddings=1024))
family("phi4_mini", "phi3", dict(rope_parameters=rope(partial_rotary_factor=0.75)),
       original_max_position_embeddings=64,
       rope_parameters=rope("longrope", partial_rotary_factor=0.75, original_max_position_embeddings=64,
                            short_factor=[1.0] * 12, long_factor=[1.0 + i for i in range(12)]))

family("qwen3_vl", "qwen3_vl_text", outer=("qwen3_vl", QWEN_IMAGES), head_dim=64,
       rope_parameters=rope(mrope_section=[12, 10, 10], mrope_interleaved=True))
family("smollm3", "smollm3", dict(no_rope_layers=[1] * 4), num_hidden_layers=4, **PLAIN_ROPE)
family("smollm3_yarn", "smollm3", PLAIN_ROPE | dict(no_rope_layers=[1] * 5), num_hidden_layers=5, rope_parameters=yarn())
family("granite", "granite", dict.fromkeys(GRANITE, 1.0), **GRANITE, **PLAIN_ROPE)
MINISTRAL: Settings = dict(mscale=1.0, mscale_all_dim=1.0, beta_fast=32.0, beta_slow=1.0)
family("ministral3", "ministral3", dict(rope_parameters=yarn(32, llama_4_scaling_beta=0.0, **MINISTRAL)), head_dim=64,
       rope_parameters=yarn(32, llama_4_scaling_beta=0.3, **MINISTRAL))
HALF: Settings = dict(mscale=1.0, mscale_all_dim=0.5, llama_4_scaling_beta=0.25)
family("ministral3_half", "ministral3", dict(rope_parameters=yarn(8, **HALF | dict(mscale_all_dim=0.75))),
       **UNTIED, head_dim=32, rope_parameters=yarn(8, **HALF))
OLMO: Settings = UNTIED | dict(num_hidden_layers=5, rms_norm_eps=1e-6)
family("olmo2", "olmo2", OTHER_BASE, **OLMO, **PLAIN_ROPE)
OLMO_YARN: Settings = dict(rope_type="yarn", factor=8.0, original_max_position_embeddings=128, beta_fast=32, beta_slow=1,
                           attention_factor=1.2079441541679836)
OLMO_ROPE: Settings = OLMO_YARN | dict(rope_theta=5e5)
family("olmo3", "olmo3", WIDER | dict(rope_parameters={SWA: OLMO_ROPE, FULL: OLMO_ROPE}), **OLMO, **WINDOW,
       published=dict(rope_parameters=None, rope_theta=500000, rope_scaling=OLMO_YARN),
       rope_parameters={SWA: rope(theta=5e5), FULL: OLMO_ROPE})
family("muse_glimmer", "muse_glimmer_text", WIDER | dict(qk_scale_factor=1.0, output_multiplier=1.0), **WINDOW, **UNTIED,
       outer=("muse_glimmer", dict(out_hidden_size=128, projector_hidden_size=32, vision_config=dict(
           hidden_size=32, intermediate_size=32, num_hidden_layers=1, num_attention_heads=2))),
       num_hidden_layers=4, head_dim=64, qk_scale_factor=1.5, output_multiplier=1.25, **PLAIN_ROPE)
family("gemma4", "gemma4_text", WIDER, **GEMMA4_LARGE)
family("gemma4_e", "gemma4_text", WIDER, **GEMMA4, num_hidden_layers=5, layer_types=[SWA, SWA, FULL, SWA, FULL],
       num_kv_shared_layers=2, use_double_wide_mlp=True, hidden_size_per_layer_input=32)
family("gemma4_moe", "gemma4_text", dict(top_k_experts=2), **GEMMA4_LARGE, enable_moe_block=True, num_experts=8,
       top_k_experts=3, moe_intermediate_size=64)
family("granite_moe", "granitemoe", FEWER, **GRANITE, **PLAIN_ROPE, intermediate_size=64, num_local_experts=8,
       num_experts_per_tok=3)
family("qwen3_moe", "qwen3_moe", FEWER | dict(norm_topk_prob=False), **EXPERTS, **PLAIN_ROPE, head_dim=64,
       num_experts=8, norm_topk_prob=True)
family("qwen3_vl_moe", "qwen3_vl_moe_text", FEWER, outer=("qwen3_vl_moe", QWEN_IMAGES), **UNTIED, head_dim=64,
       num_experts=8, num_experts_per_tok=3, moe_intermediate_size=96,
       rope_parameters=rope(mrope_section=[12, 10, 10], mrope_interleaved=True))
family("mixtral", "mixtral", FEWER | OTHER_BASE, **UNTIED, **PLAIN_ROPE, intermediate_size=64, num_local_experts=8,
       num_experts_per_tok=3)
# llama.cpp b11434 computes this one as if `truncate` were true. The GGUF file has no key for it.
family("gpt_oss", "gpt_oss", FEWER | WIDER | dict(swiglu_limit=1e3, rope_parameters=yarn(truncate=True)), **WINDOW,
       **UNTIED, head_dim=64, intermediate_size=128, num_local_experts=8, num_experts_per_tok=3,
       rope_parameters=yarn(truncate=False))
family("glm4_moe", "glm4_moe", SIGMOID_MISTAKES, **SIGMOID, head_dim=64, attention_bias=True, use_qk_norm=True,
       rope_parameters=rope(partial_rotary_factor=0.5))
family("minimax_m2", "minimax_m2", FEWER, **UNTIED, head_dim=64, rotary_dim=32, intermediate_size=64, num_local_experts=8,
       num_experts_per_tok=3, scoring_func="sigmoid", rope_parameters=rope(partial_rotary_factor=0.5))
family("glm4_moe_lite", "glm4_moe_lite", SIGMOID_MISTAKES, **SIGMOID, **LATENT, **PLAIN_ROPE, scoring_func="sigmoid")
family("deepseek_v3", "deepseek_v3", SIGMOID_MISTAKES | dict(topk_group=2), **SIGMOID, **LATENT, n_group=2,
       topk_group=1, scoring_func="sigmoid", rope_parameters=yarn(mscale=1.0, mscale_all_dim=1.0))
family("mistral4", "mistral4", SIGMOID_MISTAKES | dict(rope_parameters=yarn(16, llama_4_scaling_beta=0.0, **MINISTRAL)),
       outer=("mistral3", dict(vision_config=dict(model_type="pixtral", hidden_size=32, intermediate_size=32, head_dim=16,
                                                  num_hidden_layers=1, num_attention_heads=2, patch_size=2))),
       **SIGMOID, **LATENT | dict(first_k_dense_replace=0),
       rope_parameters=yarn(16, llama_4_scaling_beta=0.1, **MINISTRAL))
family("qwen3_5", "qwen3_5_text", outer=("qwen3_5", QWEN_IMAGES), **DELTA, **MROPE)
family("qwen3_5_moe", "qwen3_5_moe_text", FEWER, outer=("qwen3_5_moe", QWEN_IMAGES), **DELTA_EXPERTS, **MROPE)
family("qwen3_next", "qwen3_next", FEWER, **DELTA_EXPERTS, rope_parameters=rope(partial_rotary_factor=0.25))
SPARSE: Settings = MROPE | dict(layer_types=[LINEAR, FULL] * 2, full_attention_interval=2, hc_lowrank=32, indexer_n_heads=8,
                                indexer_kv_heads=1, indexer_head_dim=32, indexer_budget=16, indexer_compress_ratio=4)
family("qwen4", "qwen4_text", dict(indexer_budget=20, output_gate_type="sigmoid"), **DELTA | SPARSE)
# The end token occurs in the text, and shard 10 sorts before shard 2.
family("qwen4_exp", "qwen4_exp_text", dict(indexer_budget=20, output_gate_type="silu", eos_token_id=0),
       outer=("qwen4_exp", QWEN_IMAGES), **DELTA_EXPERTS | SPARSE, output_gate_type="sigmoid", eos_token_id=9, ple_layer_ids=[3],
       ple_embed_dim=192, heads_per_ngram=3, ngram_vocab_size_base=240, split_ngram_parts=13)
family("inkling2_loop", "inkling2_loop_text", FEWER | dict(
           loop_num_passes=2, log_scaling_alpha=0.0, qk_l2_clip_threshold=1e3, rel_l2_clip_threshold=1e3, mlp_gate_softcap=4.0,
           mlp_up_softcap=25.0),
       outer=("inkling2_loop", dict(vision_config=dict(
           model_type="inkling2_vision", hidden_size=32, num_hidden_layers=1, num_attention_heads=2, posemb_grid_size=4,
           projection_hidden_dim=32, text_hidden_size=128))),
       **UNTIED, **EXPERTS, intermediate_size=64, n_routed_experts=4, route_scale=2.0, unpadded_vocab_size=64, num_hidden_layers=7,
       layer_types=["hybrid_sliding", "hybrid"] * 3 + ["hybrid_sliding"], n_layers_per_attn_res_block=2, loop_layer_index_start=2,
       loop_layer_index_end=6, loop_gate_rank=32, head_dim=32, swa_head_dim=32, swa_num_attention_heads=2,
       swa_num_key_value_heads=1, sliding_window_size=24, rel_extent=70, log_scaling_n_floor=20, log_scaling_alpha=0.6,
       qk_l2_clip_threshold=3.0, rel_l2_clip_threshold=4.0, mlp_gate_softcap=1.5, mlp_up_softcap=2.5)
family("lfm2", "lfm2", OTHER_BASE, layer_types=["conv", FULL, "conv"], block_auto_adjust_ff_dim=False, **PLAIN_ROPE)
family("lfm2_moe", "lfm2_moe", FEWER, layer_types=["conv", FULL, "conv"], **EXPERTS, num_experts=8, num_dense_layers=1,
       **PLAIN_ROPE)
# llama.cpp b11434 lacks this one; its converter is conversion/lfm3.py of commit 1899da6.
family("lfm3", "lfm3", WIDER | dict(rope_parameters={SWA: rope(), FULL: rope(theta=1e4)}), **WINDOW, head_dim=64,
       num_hidden_layers=5, layer_types=["conv", FULL, "conv", SWA, "conv"],
       rope_parameters={SWA: rope(), FULL: rope("proportional", 1e4, partial_rotary_factor=0.25)})
MAMBA_LAYERS = ["mamba", "attention", "mamba"]
family("granite_hybrid", "granitemoehybrid", FEWER | dict(position_embedding_type="rope"), **GRANITE,
       layer_types=MAMBA_LAYERS, published=dict(layer_types=MAMBA_LAYERS), position_embedding_type="nope",
       intermediate_size=64, shared_intermediate_size=96, num_local_experts=8, num_experts_per_tok=3, mamba_n_heads=8,
       mamba_d_head=32, mamba_d_state=32, mamba_chunk_size=16)
family("nemotron_h", "nemotron_h", SIGMOID_MISTAKES, **SIGMOID, **UNTIED, num_hidden_layers=5,
       hybrid_override_pattern="MEM*E", head_dim=64, mamba_num_heads=8, mamba_head_dim=32, ssm_state_size=32,
       n_groups=2, chunk_size=16, moe_shared_expert_intermediate_size=96, use_mamba_kernels=False)
