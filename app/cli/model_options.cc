#include "cli/model_options.h"

#include "base/strings.h"
#include "kernels/simd/isa.h"
#include "model/vision/encoder_config.h"
#include "server/flags/option_values.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

std::string DeviceProblem(const std::string& text) {
  if (text == "cpu" || text == "gpu" || text == "auto" || text == "simulated") return {};
  return "must be cpu, gpu, auto or simulated, is " + text;
}

std::string NumaProblem(const std::string& text) {
  // The last three are values of llama-server and its forks, and do what `auto` does.
  for (const char* mode : {"auto", "off", "isolate", "distribute", "numactl", "mirror"}) {
    if (text == mode) return {};
  }
  return "must be auto, off, isolate, distribute or numactl, is " + text;
}

// No model runs in less than a mebibyte, so such a size most likely lacks its unit.
std::string AvailableMemoryProblem(const std::string& text) {
  constexpr uint64_t kMinBytes = uint64_t{1} << 20;
  if (ParseByteSize(text).value_or(kMinBytes) >= kMinBytes) {
    return ParseProblem<ParseByteSize>(text);
  }
  return "'" + text + "' is less than 1M; write a number and M, G or T, such as 24G";
}

std::string KvTypeProblem(const std::string& text) {
  if (ParseKvTypes(text).ok()) return {};
  return "must be r8, f16, int8 or int4, or two of the last three like k=int8,v=int4, is " + text;
}

std::string StrategyProblem(const std::string& text) {
  if (KvStrategyFromName(text).has_value()) return "";
  return "'" + text + "' is unknown; the strategies are " +
         JoinTexts(kAllKvStrategies, ", ", KvStrategyName);
}

std::string EncoderTypeProblem(const std::string& text) {
  if (text == "auto" || text == "R8" || text == "r8") return "";
  return "'" + text + "' is unknown; use R8 or auto, or give a file of that type as --mmproj";
}

std::string SpeculationProblem(const std::string& text) {
  const bool known = text == "off" || text == "ngram" || text == "auto";
  return known ? std::string() : "'" + text + "' is unknown; use off, ngram or auto";
}

std::string TemplateVariablesProblem(const std::string& text) {
  const StatusOr<jinja::Value> parsed = jinja::ParseJson(text);
  if (parsed.ok() && parsed->is(jinja::Kind::kDict)) return "";
  return fmt::format(R"(the value {}; give an object such as '{{"enable_thinking": false}}')",
                     parsed.ok() ? fmt::format("is {}", jinja::JsonTypeName(*parsed))
                                 : std::string(MessageOf(parsed.status())));
}

std::string TemplateDateProblem(const std::string& text) {
  const bool has_form = text.size() == 10 && text[4] == '-' && text[7] == '-' &&
                        text.find_first_not_of("0123456789-") == std::string::npos;
  if (has_form && ParseIsoTime(text).ok()) return "";
  return fmt::format("'{}' is no date; give YYYY-MM-DD, such as 2026-01-31", text);
}

}  // namespace

std::string KvEvictProblem(const std::string& text) {
  if (KvEvictFromName(text).has_value()) return {};
  return "must be lru, lfu or gdsf, is " + text;
}

void AddLora(Options& options, ModelPath& model) {
  options
      .Add("--lora", &model.lora,
           "LoRA adapter: a PEFT folder or repository, merged if possible, or a GGUF file")
      .Type("DIR");
}

void AddAdapterOptions(Options& options, AdapterFlags& flags) {
  options
      .Add("--lora-modules", &flags.modules,
           "LoRA adapters that requests choose by their model name; they share the base's weights")
      .Type("NAME=PATH")
      .ManyValues()
      .Check(ParseProblem<ParseLoraModule>);
  options.Add("--lora-scaled", &flags.scaled, "As --lora, but never merged, and with this scale")
      .Type("PATH:SCALE")
      .Check(ParseProblem<ParseScaledLoras>);
  options.AddFlag("--lora-init-without-apply", &flags.init_without_apply,
                  "Load each --lora unmerged, and apply it only if a request's field lora says so");
}

void AddModelsDir(Options& options, std::string* models_dir) {
  options
      .Add("--models-dir", models_dir,
           "Where quantized models and files from URLs are kept (default: ~/.cache/kvasir/models)")
      .Type("DIR");
}

void AddModelPath(Options& options, std::string* path, std::string* models_dir) {
  options
      .Add("MODEL,--model", path,
           "OWNER/REPO[:TYPE] at Hugging Face, a GGUF file or its URL, or a hub folder[:TYPE]")
      .Type("FILE")
      .Required();
  AddModelsDir(options, models_dir);
}

void AddDevice(Options& options, std::string* name) {
  options
      .Add("--device", name,
           "Device: cpu (the default), gpu (NVIDIA), auto (the GPU if the model runs and fits "
           "there), or simulated (the GPU's code on the CPU, for tests)")
      .Type("NAME")
      .Check(DeviceProblem)
      .Group("Machine");
}

void AddAvailableMemory(Options& options, std::string* size) {
  options
      .Add("--available-memory", size,
           "Memory to plan with, such as 24G (default: what the machine and its limits leave)")
      .Type("SIZE")
      .Check(AvailableMemoryProblem)
      .Group("Machine");
}

void AddFast(Options& options, bool* fast) {
  options.AddFlag("--fast", fast,
                  "Trade a little quality for faster prefill, by computing in 8 bits. Selects "
                  "--kv-type r8, and MODEL:R8 for safetensors, unless you name other types");
}

void AddKvType(Options& options, std::string* type) {
  options
      .Add("--kv-type", type,
           "KV cache quantization: f16 (default), r8 (fastest), int8, int4, or a mix such as "
           "k=int8,v=int4")
      .Type("TYPE")
      .Check(KvTypeProblem)
      .Group("KV cache");
}

void AddCoreOptions(Options& options, ModelFlags& flags) {
  options
      .Add("--threads", &flags.threads,
           "Worker threads (default: the physical cores, fewer for a small model)")
      .Type("N")
      .Range(1, kMaxThreads)
      .Group("Machine");
  options
      .Add("--isa", &flags.isa, ("Instruction set: " + IsaNames() + " (default: the best)").c_str())
      .Type("NAME")
      .Check(IsaProblem)
      .Group("Machine");
  options
      .Add("--numa", &flags.numa,
           "Placement of threads and memory on NUMA nodes: auto, off, or isolate (use one node)")
      .Type("MODE")
      .Check(NumaProblem)
      .ShowDefault()
      .Group("Machine");
}

void AddModelOptions(Options& options, ModelFlags& flags, uint32_t least_context,
                     const char* context_help) {
  AddModelPath(options, &flags.path, &flags.models_dir);
  AddLora(options, flags);
  options
      .Add("--pooling", &flags.pooling,
           "Refuse a model whose embeddings are pooled otherwise: last, mean or cls")
      .Type("NAME");
  AddFast(options, &flags.fast);
  AddDevice(options, &flags.device);
  AddCoreOptions(options, flags);
  options
      .Add("--cache-weights", &flags.cache_weights,
           "Keep the repacked weights in this folder for faster starts, or nowhere (default: only "
           "those of models that Kvasir has quantized)")
      .Type("DIR|off")
      .Group("Machine");
  AddAvailableMemory(options, &flags.available_memory);
  options.Add("--ctx", &flags.context_tokens, context_help)
      .Type("N")
      .Range(least_context, kMaxContext)
      .WithKilo()
      .Group("KV cache");
  options
      .Add("--kv-memory", &flags.kv_memory,
           "KV cache size, such as 512M or 2G (default: what the contexts need, if it fits beside "
           "the weights, and at most half of the free memory)")
      .Type("SIZE")
      .Check(ParseProblem<ParseByteSize>)
      .Group("KV cache");
  AddKvType(options, &flags.kv_type);
  options.Add("--kv-evict", &flags.kv_evict, "Eviction policy of the KV cache: lru, lfu or gdsf")
      .Type("NAME")
      .Check(KvEvictProblem)
      .ShowDefault()
      .Group("KV cache");
  options
      .Add("--kv-strategy", &flags.kv_strategy,
           "KV allocation strategy: static, dynamic, shared or paged; the last two have prefix "
           "caching (docs/TOUR.md)")
      .Type("NAME")
      .Check(StrategyProblem)
      .ShowDefault()
      .Group("KV cache");
}

void AddEncoderOptions(Options& options, EncoderFlags& flags) {
  options
      .Add("--mmproj", &flags.path,
           "Vision encoder: an mmproj file, its URL, or a hub folder (default: that of the model's "
           "repository or folder, or the one beside its file)")
      .Type("FILE")
      .Group("Images");
  options
      .Add("--mmproj-type", &flags.type,
           "R8 runs the vision encoder in 8 bits, which is faster and has its own cache entries; "
           "auto keeps the type of its file, or uses Q8_0 beside a quantized folder")
      .Type("TYPE")
      .Check(EncoderTypeProblem)
      .ShowDefault()
      .Group("Images");
  options
      .AddFlag("--no-mmproj", &flags.off,
               "Do not fetch or load a vision encoder; disables image input")
      .Group("Images");
  options
      .Add("--image-max-tokens", &flags.max_rows,
           "Maximum tokens per image (default: the model's limit, at most 2048)")
      .Type("N")
      .Range(1, kMaxImageRows)
      .Group("Images");
}

void AddSpeculationOptions(Options& options, SpeculationFlag& flags) {
  options
      .Add("--speculate", &flags.name,
           "Speculative decoding: off, ngram (always draft from n-grams) or auto (draft when it "
           "helps); the output is the same")
      .Type("off|ngram|auto")
      .Check(SpeculationProblem)
      .ShowDefault()
      .Group("Speculative decoding");
  options
      .Add("--draft", &flags.draft.path,
           "Draft model for speculative decoding: any small model or a Gemma 4 assistant, "
           "given like MODEL (default: the model's MTP head, or else SmolLM2 135M for a large chat "
           "model); the output is the same")
      .Type("MODEL|off")
      .Group("Speculative decoding");
}

void AddThinkingOptions(Options& options, ThinkingFlags& flags) {
  options
      .Add("--chat-template-kwargs", &flags.template_variables,
           R"(Variables for the chat template, such as {"enable_thinking": false}; repeatable)")
      .Type("JSON")
      .Check(TemplateVariablesProblem);
  options
      .Add("--reasoning-budget", &flags.budget_tokens,
           "Maximum reasoning tokens (default: -1, no limit); --reasoning on|off, or --think, "
           "switches reasoning")
      .Type("N")
      .Range(-1, INT32_MAX);
  options.AddFlag("--preserve-reasoning", &flags.preserves,
                  "Keep the reasoning of earlier turns in the prompt, so that their KV is reused");
  options
      .Add("--template-date", &flags.template_date,
           "The date for chat templates that print one, so that KV outlasts midnight (default: "
           "today)")
      .Type("YYYY-MM-DD")
      .Check(TemplateDateProblem);
}

void AddSamplingDefaults(Options& options, SamplingFlags& flags) {
  const auto number = [&options](const char* name, auto* value, const char* description) {
    return options.Add(name, value, description).Group("Sampling");
  };
  number("--temp,--temperature", &flags.temperature, "Temperature; 0 is greedy decoding");
  number("--top-k", &flags.top_k, "Keep the K most probable tokens; 0 keeps all");
  number("--top-p", &flags.top_p,
         "Nucleus sampling: keep the smallest set with this share of the probability");
  number("--min-p", &flags.min_p, "Keep tokens with this share of the best one's probability");
  number("--top-n-sigma,--top-nsigma", &flags.top_n_sigma,
         "Keep logits within N standard deviations of the best; 0 keeps all");
  number("--typical-p,--typical", &flags.typical_p,
         "Keep the most typical tokens with this share of the probability");
  number("--xtc-probability", &flags.xtc_probability,
         "How often XTC drops the most probable tokens");
  number("--xtc-threshold", &flags.xtc_threshold,
         "XTC keeps only the last token with this probability (default: 0.1)");
  number("--repeat-penalty", &flags.repeat_penalty,
         "Make tokens of the prompt and answer less likely; 1 is off");
  number("--presence-penalty", &flags.presence_penalty,
         "Subtract from the logits of generated tokens");
  number("--frequency-penalty", &flags.frequency_penalty,
         "Subtract from the logits of generated tokens, for each occurrence");
  number("--repeat-last-n", &flags.repeat_last_n,
         "These three penalties apply to the last N tokens (default: -1, all)")
      .Range(-1, INT32_MAX);
  number("--dry-multiplier", &flags.dry_multiplier,
         "DRY's penalty for repeating a passage; 0 is off");
  number("--dry-base", &flags.dry_base, "DRY's factor for each further token (default: 1.75)");
  number("--dry-allowed-length", &flags.dry_allowed_length,
         "Tokens that may repeat without DRY's penalty (default: 2)");
  number("--dry-penalty-last-n", &flags.dry_penalty_last_n,
         "DRY searches the last N tokens (default: -1, all)")
      .Range(-1, INT32_MAX);
  number("--dry-sequence-breaker", &flags.dry_breakers,
         R"(Sequence breaker of DRY; repeatable, or none (default: \n : " *))")
      .Type("TEXT");
}

void AddSamplingOptions(Options& options, SamplingFlags& flags) {
  AddSamplingDefaults(options, flags);
  options.Add("--logit-bias", &flags.logit_bias, "Add BIAS to a token's logit; repeatable")
      .Type("TOKEN:BIAS")
      .Check(ParseProblem<ParseLogitBias>)
      .Group("Sampling");
  options.Add("--seed", &flags.seed, "The same seed gives the same answer (default: random)")
      .Type("N")
      .Group("Sampling");
  options.Add("--stop", &flags.stops, "Stop sequence: end the output before this text; repeatable")
      .Type("TEXT")
      .Group("Sampling");
}

void AddReadAhead(Options& options, std::string* name) {
  options
      .Add("--read-ahead", name,
           "While idle, prefill a chat's last turn as the template will rewrite it")
      .Type("on|off")
      .Check([](const std::string& text) {
        return text == "on" || text == "off" ? std::string() : "must be on or off, is " + text;
      })
      .ShowDefault();
}

}  // namespace kvasir
