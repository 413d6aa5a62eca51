#include "cli/foreign_options.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <charconv>
#include <cstdint>
#include <string_view>
#include <utility>

#include "server/flags/option_values.h"
#include "text/chat/effort.h"

namespace kvasir {
namespace {

// Kvasir's spelling of a value. None: the value asks for the default. An error has advice.
using OwnValues = StatusOr<std::vector<std::string>>;

OwnValues SameValue(const std::string& value) { return std::vector{value}; }
OwnValues DefaultValue() { return std::vector<std::string>(); }

OwnValues ListValue(const std::string& value) {
  const std::vector<std::string_view> parts = SplitList(value);
  return std::vector<std::string>(parts.begin(), parts.end());
}

// Both programs write "choose for me" as 0, -1 or auto. In vLLM, 8k is 8000 and 8K is 8192.
OwnValues CountValue(const std::string& value) {
  if (value == "0" || value == "-1" || value == "auto") return DefaultValue();
  uint32_t number = 0;
  const char* const end = value.data() + value.size();
  const auto [stop, error] = std::from_chars(value.data(), end, number);
  if (error != std::errc() || end - stop != 1 || (*stop != 'k' && *stop != 'K')) {
    return SameValue(value);
  }
  return SameValue(std::to_string(uint64_t{number} * (*stop == 'k' ? 1000 : 1024)));
}

OwnValues SeedValue(const std::string& value) {
  return value == "-1" ? DefaultValue() : SameValue(value);
}

bool IsAmong(std::string_view word, std::string_view words) {
  return word.find(' ') == word.npos &&
         fmt::format(" {} ", words).find(fmt::format(" {} ", word)) != std::string::npos;
}

// The type with as many bits.
OwnValues KvTypeValue(const std::string& value) {
  if (IsAmong(value, "f16 auto bf16 bfloat16 float16")) return SameValue("f16");
  if (IsAmong(value, "int8 q8_0") || value.starts_with("fp8")) return SameValue("int8");
  if (IsAmong(value, "int4 q4_0 q4_1 iq4_nl")) return SameValue("int4");
  return InvalidArgument("KV has 16, 8 or 4 bits; give f16, q8_0 (int8) or q4_0 (int4)");
}

OwnValues ThinkingValue(const std::string& value) {
  if (value == "auto") return DefaultValue();
  if (!IsAmong(value, "on 1 true off 0 false")) return InvalidArgument("give on, off or auto");
  return SameValue(fmt::format(R"({{"enable_thinking": {}}})", IsAmong(value, "on 1 true")));
}

OwnValues EffortValue(const std::string& value) {
  if (value == "default") return DefaultValue();
  if (std::ranges::count(kEffortLevels, value) == 0) {
    return InvalidArgument("give one of {}", fmt::join(kEffortLevels, ", "));
  }
  return SameValue(fmt::format(R"({{"reasoning_effort": "{}"}})", value));
}

// llama-server's list of drafting methods. Kvasir chooses among those that it has.
OwnValues SpecTypeValue(const std::string& value) {
  bool is_off = false;
  for (const std::string_view type : SplitList(value)) {
    is_off = is_off || type == "none";
    if (!IsAmong(type, "none mtp draft-mtp draft-simple") && !type.starts_with("ngram")) {
      return InvalidArgument(
          "Kvasir drafts with an MTP head, n-grams, or the model that --draft names; give "
          "draft-mtp, ngram-simple, draft-simple or none");
    }
  }
  return is_off ? SameValue("off") : DefaultValue();
}

constexpr std::string_view kThinkLevels = "low medium high";

// Ollama's option takes a switch, a level, or nothing.
OwnValues ThinkValue(const std::string& value) {
  return IsAmong(value, kThinkLevels) ? EffortValue(value)
                                      : ThinkingValue(value.empty() ? "on" : value);
}

// kSwitch: the next word belongs to the option only if it is one of kSwitchWords.
enum class Takes : uint8_t { kNothing, kValue, kSwitch };
constexpr std::string_view kSwitchWords = "on off auto 1 0 true false";
enum class Outcome : uint8_t { kSame, kNeedless, kLacking };

struct ForeignOption {
  std::string_view names;  // With a blank between them. --yarn-* stands for all that begin so.
  Outcome outcome;
  Takes takes;
  const char* text;  // For kSame, Kvasir's option; otherwise the reason or the advice.
  OwnValues (*value)(const std::string&) = SameValue;
  const char* harmless = nullptr;  // For kLacking: a value that asks for nothing.
  const char* about_default =
      nullptr;  // For kSame: why a value that asks for the default is needless.
};

constexpr ForeignOption Same(std::string_view names, const char* own,
                             OwnValues (*value)(const std::string&) = SameValue) {
  return {names, Outcome::kSame, Takes::kValue, own, value};
}
constexpr ForeignOption SameFlag(std::string_view names, const char* own) {
  return {names, Outcome::kSame, Takes::kNothing, own};
}
constexpr ForeignOption Needless(std::string_view names, const char* why) {
  return {names, Outcome::kNeedless, Takes::kValue, why};
}
constexpr ForeignOption NeedlessFlag(std::string_view names, const char* why) {
  return {names, Outcome::kNeedless, Takes::kNothing, why};
}
constexpr ForeignOption NeedlessSwitch(std::string_view names, const char* why) {
  return {names, Outcome::kNeedless, Takes::kSwitch, why};
}
constexpr ForeignOption Lacking(std::string_view names, const char* advice,
                                const char* harmless = nullptr) {
  return {names,  Outcome::kLacking, harmless != nullptr ? Takes::kValue : Takes::kNothing,
          advice, SameValue,         harmless};
}

constexpr const char* kAboutThinking = "only run, chat and serve answer a chat";
constexpr const char* kAboutSamplers = "--help lists Kvasir's samplers, whose order is fixed";
constexpr const char* kAboutDrafting =
    "Kvasir drafts with an MTP head, a --draft model or n-grams by itself; see --speculate";
constexpr const char* kAboutTheLog =
    "a server logs one line for each request, without the prompt unless it is asked to";

// The first row that fits counts. A row of kSame fits only commands that have its option. What
// follows that option after a blank is a part of its value, which JoinedValue puts together.
constexpr ForeignOption kForeignOptions[] = {
    Same("-m -mu --model-url", "--model"),
    Same("-hf -hfr --hf-repo", "--model repo"),
    Same("-hff --hf-file", "--model file"),
    Same("--revision", "--model revision"),
    Same("-hf -hfr --hf-repo", "--url"),
    Same("-md --model-draft --spec-draft-model --speculative-model", "--draft"),
    Same("-hfd -hfrd --hf-repo-draft --spec-draft-hf", "--draft"),
    Same("-c --ctx-size --max-model-len", "--ctx", CountValue),
    Same("-t", "--threads", CountValue),
    Same("-np --parallel --max-num-seqs", "--max-batch", CountValue),
    Same("-ub --ubatch-size --max-num-batched-tokens", "--max-batch-tokens", CountValue),
    Same("--long-prefill-token-threshold", "--prefill-chunk", CountValue),
    Same("-a --alias", "--served-model-name", ListValue),
    Same("--ssl-cert-file --ssl-certfile", "--tls-cert"),
    Same("--ssl-key-file --ssl-keyfile", "--tls-key"),
    Same("--cors-origins", "--cors-origin"),
    Same("--default-chat-template-kwargs", "--chat-template-kwargs"),
    Same("-rea --reasoning", "--chat-template-kwargs", ThinkingValue),
    {"--think", Outcome::kSame, Takes::kSwitch, "--chat-template-kwargs", ThinkValue},
    Same("--reasoning-effort", "--chat-template-kwargs", EffortValue),
    Same("--kv-cache-dtype", "--kv-type", KvTypeValue),
    Same("-ctk --cache-type-k", "--kv-type k", KvTypeValue),
    Same("-ctv --cache-type-v", "--kv-type v", KvTypeValue),
    Same("--kv-cache-memory-bytes --kv-cache-memory", "--kv-memory"),
    Same("--chat-template-file", "--chat-template"),
    Same("-sys --system-prompt", "--system"),
    Same("--predict --n-predict", "--max-tokens", CountValue),
    Same("-s", "--seed", SeedValue),
    Same("--repetition-penalty", "--repeat-penalty"),
    {"--spec-type", Outcome::kSame, Takes::kValue, "--speculate", SpecTypeValue, nullptr,
     kAboutDrafting},
    SameFlag("--reasoning-preserve", "--preserve-reasoning"),
    SameFlag("--no-webui --no-ui", "--no-page"),
    SameFlag("--no-enable-prefix-caching --no-cache-prompt", "--kv-strategy=dynamic"),

    NeedlessFlag("--jinja", "the model's Jinja template is always used"),
    NeedlessSwitch("-fa --flash-attn", "attention is always paged"),
    NeedlessSwitch("-fit --fit", "the KV cache is sized by the free memory, or by --kv-memory"),
    NeedlessSwitch("-co --color --log-colors", "the output has no colours to choose"),
    NeedlessFlag("-cb --cont-batching --async-scheduling", "continuous batching is always on"),
    NeedlessFlag("--enable-prefix-caching --cache-prompt", "prefix caching is on by default"),
    NeedlessFlag("--enable-chunked-prefill", "chunked prefill is always on"),
    NeedlessFlag("-kvu --kv-unified", "all requests share one KV cache"),
    NeedlessFlag("--swa-full", "prefix caching works for sliding-window models without it"),
    NeedlessFlag("--no-reasoning-preserve", "the chat template decides which reasoning is kept"),
    NeedlessFlag("--no-context-shift", "the context is never shifted"),
    NeedlessFlag("--metrics", "a server always has /metrics"),
    NeedlessFlag("--slots --no-slots --props", "there are no slots; GET /v1/kv shows the cache"),
    NeedlessFlag("--embedding --embeddings", "a server always has /v1/embeddings"),
    NeedlessFlag("--rerank --reranking", "a server always has /v1/rerank"),
    Needless("--task --runner", "a server generates, embeds and reranks as far as its model can"),
    NeedlessFlag("--webui --ui", "a server has its page by default"),
    NeedlessFlag("--enable-auto-tool-choice", "the model may always choose a tool"),
    NeedlessFlag("--enable-prompt-tokens-details", "replies always count the cached tokens"),
    NeedlessFlag("--trust-remote-code", "code from a repository is never run"),
    NeedlessFlag("--enforce-eager --warmup --no-warmup",
                 "nothing is compiled or captured at the start"),
    NeedlessFlag("--mlock --mmap --no-mmap", "the weights are always read into memory"),
    NeedlessFlag("-cnv --conversation -no-cnv --no-conversation -st --single-turn",
                 "`kvasir run` answers once if it has a text, and chats otherwise"),
    NeedlessFlag("--no-display-prompt", "the prompt is never printed"),
    SameFlag("--language-model-only", "--no-mmproj"),
    NeedlessFlag("--no-mmproj --language-model-only", "this command has no image input"),
    NeedlessFlag("--mmproj-offload --no-mmproj-offload", "images are encoded on the CPU"),
    NeedlessFlag("--mmproj-auto", "a repository's vision encoder is fetched by default"),
    Same("-mm -mmu --mmproj-url", "--mmproj"),
    NeedlessFlag("--enable-expert-parallel --disable-custom-all-reduce",
                 "each layer runs on one device"),
    NeedlessFlag("-v --verbose --log-disable --log-prefix --log-timestamps --disable-log-* "
                 "--enable-log-requests --disable-uvicorn-access-log",
                 kAboutTheLog),
    Needless("-lv --verbosity --log-verbosity --uvicorn-log-level --max-log-len", kAboutTheLog),
    Needless("-ngl --gpu-layers --n-gpu-layers",
             "--device gpu puts the whole model on an NVIDIA GPU; the default is the CPU"),
    Needless("--gpu-memory-utilization -cram --cache-ram", "--kv-memory limits the KV cache"),
    Needless("--swap-space", "with --device gpu, --kv-host-memory offloads KV to host memory"),
    Needless("--slot-save-path", "a server saves KV by itself, where --kv-disk says"),
    Needless("--cache-reuse -sps --slot-prompt-similarity", "the longest known prefix is reused"),
    Needless("-ctxcp --ctx-checkpoints --swa-checkpoints",
             "Kvasir chooses where to checkpoint recurrent states"),
    Needless("--block-size -dt --defrag-thold", "Kvasir chooses the layout of the KV cache"),
    Needless("-b --batch-size", "a server's --max-batch-tokens limits the tokens of a step"),
    Needless("-tb --threads-batch --threads-http", "--threads applies to both prefill and decode"),
    Needless("-C --cpu-mask -Cr --cpu-range --prio --poll",
             "start Kvasir under numactl, taskset or nice"),
    Needless("--load-format --config-format --tokenizer-mode -lm --load-mode",
             "Kvasir recognizes GGUF files and hub folders by itself"),
    Needless("--guided-decoding-backend --attention-backend --distributed-executor-backend",
             "Kvasir has one implementation of each"),
    Needless("-to --timeout", "a server's --request-timeout limits the time of a request"),
    Needless("--dtype", "the model file has the type of the weights; MODEL:TYPE chooses another"),
    Needless("--download-dir", "repositories are kept in HF_HOME, other files in --models-dir"),
    Needless("--tool-call-parser --reasoning-parser --reasoning-format "
             "--chat-template-content-format",
             "the chat template shows how the model writes messages, tool calls and reasoning"),
    Needless("--draft-max --draft-min --draft-n --draft-n-min --draft-p-min --spec-draft-n-max "
             "--spec-draft-n-min --spec-draft-p-min --num-speculative-tokens",
             "--speculate auto chooses the number of draft tokens"),
    Needless("--spec-ngram-mod-n-max --spec-ngram-*", kAboutDrafting),
    NeedlessFlag("--spec-default", kAboutDrafting),
    Needless("-ngld --gpu-layers-draft --n-gpu-layers-draft --spec-draft-ngl -devd --device-draft "
             "--spec-draft-device -cd --ctx-size-draft -td --threads-draft --spec-draft-threads "
             "-tbd --threads-batch-draft --spec-draft-threads-batch",
             "the draft model runs on the CPU, with the model's threads and context"),
    Needless("-ctkd -ctvd --cache-type-k-draft --cache-type-v-draft --spec-draft-type-k "
             "--spec-draft-type-v",
             "Kvasir chooses the type of the draft model's KV"),
    NeedlessFlag("--enable-lora", "a server's --lora-modules is enough"),
    Needless("--max-lora-rank --max-loras --max-cpu-loras",
             "all adapters of --lora-modules stay loaded, with their own ranks"),
    Needless("--lora-dtype", "adapters that are not merged are kept in BF16"),
    Needless("-s --seed", "each request brings its own seed"),

    Lacking("-n --predict --n-predict", "this command generates no text", "-1"),
    Lacking("-pp --pipeline-parallel-size --rpc",
            "run `kvasir stage` on each further machine, and name them in `kvasir serve --stages`",
            "1"),
    Lacking("-tp --tensor-parallel-size",
            "each layer runs on one device; `kvasir serve --stages` spreads a model's layers over "
            "several machines, and `kvasir route` spreads requests",
            "1"),
    Lacking("-dp --data-parallel-size", "start several servers behind `kvasir route`", "1"),
    Lacking("-ts --tensor-split",
            "a machine runs its layers on one device, and CUDA_VISIBLE_DEVICES chooses a GPU; "
            "`kvasir serve --stage-layers` divides the layers among the machines of --stages"),
    Lacking("-sm --split-mode -mg --main-gpu -ot --override-tensor -cmoe "
            "--cpu-moe -ncmoe --n-cpu-moe --cpu-offload-gb -dev",
            "the whole model runs on what --device names; CUDA_VISIBLE_DEVICES chooses a GPU"),
    Lacking("-q --quantization", "name the type after the model, as in OWNER/REPO:Q4_K_M"),
    Lacking("-hft --hf-token", "set HF_TOKEN"),
    Lacking("--offline", "set HF_HUB_OFFLINE=1"),
    Lacking("--tokenizer", "the tokenizer comes from the model's own file or folder"),
    Lacking(
        "--lora --lora-* --control-vector",
        "name an adapter's folder as the model to merge it. Only serve has --lora-modules, whose "
        "adapters each request can choose and scale; serve, run, chat and logits take any --lora"),
    Lacking("-mm --mmproj --mmproj-*", "only serve and run accept images, with --mmproj"),
    Lacking("--image-min-tokens --mm-* --limit-mm-per-prompt",
            "--image-max-tokens limits an image, and --no-mmproj leaves images out"),
    Lacking("--pooling", "embeddings are pooled as the model's file or folder says", "rank"),
    Lacking("--override-kv --hf-overrides --rope-* --yarn-*",
            "the model's own settings count; change config.json in a copy of its folder"),
    Lacking("--context-shift --keep",
            "a full context ends the answer; --ctx sets its size, and `serve --truncation auto` "
            "drops old turns"),
    Lacking("--no-jinja", "--chat-template takes another Jinja template"),
    Lacking("--chat-template-kwargs --default-chat-template-kwargs --reasoning-effort "
            "--reasoning-preserve",
            kAboutThinking),
    Lacking("--reasoning-budget", kAboutThinking, "-1"),
    Lacking("-rea --reasoning --think", kAboutThinking, "auto"),
    Lacking("--grammar --grammar-file -j --json-schema",
            "each request to a server sets its own grammar or response_format"),
    Lacking("--generation-config --override-generation-config",
            "--temp, --top-k, --top-p and --min-p replace what the model recommends", "auto"),
    Lacking("--mirostat", kAboutSamplers, "0"),
    Lacking("--samplers --mirostat-* --dynatemp-* --adaptive-* --sampler-seq --sampling-seq",
            kAboutSamplers),
    Lacking(
        "--speculative-config --speculative-* --spec-*",
        "--draft names a draft model, and --speculate chooses the mode of speculative decoding"),
    Lacking("-sys --system-prompt -sysf --system-prompt-file",
            "a server offers such a text as a named prompt; write [prompt NAME] and `file = PATH` "
            "into the configuration file"),
    Lacking("-nkvo --no-kv-offload", "KV lies where the model runs; see --kv-host-memory"),
    Lacking("--kv-transfer-config", "servers share KV through --kv-remote"),
    Lacking("--allowed-origins", "give --cors-origin, with commas between the origins"),
    Lacking("--api-prefix --root-path", "put a reverse proxy in front of the server"),
    Lacking("--models-preset",
            "write a model's settings under [model NAME] in the configuration file"),
    Lacking("--log-file", "the log goes to standard error; redirect it with 2>FILE"),
};

std::string OwnName(const ForeignOption& option) {
  const std::string_view text = option.text;
  return std::string(text.substr(0, text.find_first_of(" =")));
}

bool HasName(const ForeignOption& option, const std::string& name) {
  if (IsAmong(name, option.names)) return true;
  for (size_t end = 2; end < name.size(); ++end) {
    if (name[end] == '-' && IsAmong(name.substr(0, end + 1) + "*", option.names)) return true;
  }
  return false;
}

// nullptr: the name is not meant as a foreign option.
StatusOr<const ForeignOption*> FindForeign(const std::string& name, const OwnOptions& own) {
  const bool has_model = own.contains("--model");
  bool known = false;
  for (const ForeignOption& option : kForeignOptions) {
    if (!HasName(option, name)) continue;
    known = true;
    if (option.outcome == Outcome::kSame ? own.contains(OwnName(option)) : has_model)
      return &option;
  }
  // The parser would read -np as -n p.
  if (!known || (!has_model && name.starts_with("--"))) return nullptr;
  return InvalidArgument("{} has no counterpart in this command; leave it out", name);
}

// The value of an option that the other programs give in several parts, by the names of the parts.
StatusOr<std::string> JoinedValue(const std::string& option,
                                  std::map<std::string, std::string> parts) {
  if (option == "--kv-type") {
    parts.insert({{"k", "f16"}, {"v", "f16"}});
    return fmt::format("k={},v={}", parts["k"], parts["v"]);
  }
  std::string name = parts["repo"];
  if (name.empty()) {
    return InvalidArgument(
        "name a revision or a file in the model, as in OWNER/REPO@REVISION or hf:OWNER/REPO/FILE");
  }
  const size_t type_at = std::min(name.rfind(':'), name.size());
  if (parts.contains("file")) name.resize(type_at);
  if (parts.contains("revision")) name.insert(type_at, "@" + parts["revision"]);
  return parts.contains("file") ? fmt::format("hf:{}/{}", name, parts["file"]) : name;
}

class OptionTranslator {
 public:
  OptionTranslator(std::span<const std::string> args, const OwnOptions& own)
      : rest_(args), own_(own) {}

  StatusOr<TranslatedOptions> Run() {
    while (!rest_.empty() && rest_.front() != "--") KV_RETURN_IF_ERROR(TranslateNext());
    result_.args.insert(result_.args.end(), rest_.begin(), rest_.end());
    for (const auto& [option, parts] : parts_) {
      KV_ASSIGN_OR_RETURN(const std::string value, JoinedValue(option, parts));
      // In front, so that a word that is no option is not taken for MODEL.
      result_.args.insert(result_.args.begin(), {option, value});
    }
    return std::move(result_);
  }

 private:
  std::string_view next() const { return rest_.empty() ? std::string_view() : rest_.front(); }

  std::string Take() {
    std::string word = rest_.front();
    rest_ = rest_.subspan(1);
    return word;
  }

  Status TranslateNext() {
    const std::string arg = Take();
    const size_t equals = std::min(arg.find('='), arg.size());
    std::string name = arg.substr(0, equals);
    // Both programs take _ for - in long names.
    if (name.starts_with("--")) std::replace(name.begin(), name.end(), '_', '-');
    has_model_ = has_model_ || name == "--model" || !name.starts_with('-');
    if (own_.contains(name)) {
      TranslateOwn(name, arg.substr(equals));
      return OkStatus();
    }
    KV_ASSIGN_OR_RETURN(const ForeignOption* const option, FindForeign(name, own_));
    if (option == nullptr) {
      result_.args.push_back(arg);
      return OkStatus();
    }
    std::string value;
    if (equals < arg.size()) {
      value = arg.substr(equals + 1);
    } else if (option->takes == Takes::kValue) {
      if (rest_.empty()) return InvalidArgument("{} needs a value", name);
      value = Take();
    } else if (option->takes == Takes::kSwitch &&
               (IsAmong(next(), kSwitchWords) ||
                (name == "--think" && IsAmong(next(), kThinkLevels)))) {
      value = Take();
    }
    return Apply(*option, name, value);
  }

  // Some of Kvasir's own options have further meanings in the other programs. `attached` is empty
  // or "=VALUE".
  void TranslateOwn(const std::string& name, const std::string& attached) {
    const bool takes_next = own_.at(name) && attached.empty() && !rest_.empty();
    const std::string value = takes_next ? Take() : attached.substr(attached.empty() ? 0 : 1);
    if (IsAmong(name, "-n --max-tokens") && IsAmong(value, "-1 -2"))
      return;  // No limit, the default.
    if (name == "--seed" && value == "-1" && own_.contains("--temp")) return;  // A random one.
    if (name == "--draft" && !value.empty() &&
        value.find_first_not_of("0123456789") == value.npos) {
      result_.notes.push_back(
          fmt::format("--draft {} has no effect: --draft names a model, and --speculate auto "
                      "chooses the number of draft tokens",
                      value));
      return;
    }
    result_.args.push_back(name + attached);
    if (takes_next) result_.args.push_back(value);
    // vLLM takes several names at once. Before the model, the next word is MODEL.
    while (name == "--served-model-name" && has_model_ && !next().empty() && next()[0] != '-') {
      result_.args.insert(result_.args.end(), {name, Take()});
    }
  }

  Status Apply(const ForeignOption& option, const std::string& name, const std::string& value) {
    if (option.outcome == Outcome::kLacking &&
        (option.harmless == nullptr || value != option.harmless)) {
      return InvalidArgument("{} is not supported: {}", name, option.text);
    }
    const std::string text = option.text;
    if (option.outcome != Outcome::kSame) {
      result_.notes.push_back(fmt::format("{} has no effect: {}", name, text));
      return OkStatus();
    }
    if (option.takes == Takes::kNothing) {
      result_.args.push_back(text);
      return OkStatus();
    }
    const OwnValues own_values = option.value(value);
    KV_RETURN_IF_ERROR(
        WithPrefix(own_values.status(), fmt::format("{} {} is not supported", name, value)));
    if (own_values->empty() && option.about_default != nullptr)
      result_.notes.push_back(fmt::format("{} has no effect: {}", name, option.about_default));
    has_model_ = has_model_ || OwnName(option) == "--model";
    for (const std::string& own_value : *own_values) {
      if (const size_t blank = text.find(' '); blank != std::string::npos) {
        parts_[OwnName(option)][text.substr(blank + 1)] = own_value;
      } else {
        result_.args.insert(result_.args.end(), {text, own_value});
      }
    }
    return OkStatus();
  }

  std::span<const std::string> rest_;
  const OwnOptions& own_;
  bool has_model_ = false;  // The arguments so far have named the model.
  TranslatedOptions result_;
  std::map<std::string, std::map<std::string, std::string>> parts_;  // By option, then by part.
};

}  // namespace

StatusOr<TranslatedOptions> TranslateForeignOptions(std::span<const std::string> args,
                                                    const OwnOptions& own) {
  return OptionTranslator(args, own).Run();
}

}  // namespace kvasir
