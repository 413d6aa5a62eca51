#include "protocol/generation_fields.h"

#include <algorithm>
#include <cmath>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/strings.h"
#include "protocol/answer_grammar.h"
#include "protocol/logit_bias.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

constexpr size_t kMaxStopTokens = 1024;
constexpr const char* kOnlyPositive = "only a positive value has an effect";

class GenerationReader {
 public:
  GenerationReader(RequestFields& fields, const FieldNames& names, const SchemaContext& context,
                   GenerationParameters* out)
      : fields_(fields), names_(names), context_(context), out_(*out) {}

  void ClampNumbers() { clamps_ = true; }

  void ReadLength() {
    int64_t count = 0;
    for (const char* name : {names_.max_tokens, names_.newer_max_tokens}) {
      if (name != nullptr && !SaysNoLimit(name) &&
          fields_.ReadInteger(name, names_.least_max_tokens, INT32_MAX, &count)) {
        out_.max_tokens = static_cast<uint32_t>(count);
      }
    }
    if (fields_.ReadInteger("min_tokens", 0, INT32_MAX, &count)) {
      out_.sequence.min_new_tokens = static_cast<uint32_t>(count);
      if (out_.max_tokens.has_value()) CheckMinTokens(names_.max_tokens, *out_.max_tokens);
    }
    for (const char* name : {"max_tokens", "max_completion_tokens", "max_output_tokens"}) {
      if (IsName(names_.max_tokens, name) || IsName(names_.newer_max_tokens, name)) continue;
      ReadOtherLimit(name);
    }
    ReadOtherLimit("n_predict");
    if (!out_.max_tokens.has_value() && context_.max_tokens.has_value()) {
      out_.max_tokens = std::max(*context_.max_tokens, out_.sequence.min_new_tokens);
      out_.fit_max_tokens = true;
    }
  }

  void ReadTruncation() {
    ReadPromptLimit(fields_, &out_);
    constexpr const char* kSide = "truncation_side";
    if (fields_.IsOff(kSide)) return;
    std::string side;
    if (fields_.ReadString(kSide, kMaxNameBytes, &side) && side != "left" && side != "right") {
      fields_.Fail(BadField(kSide, R"('{}' is '{}', must be "left" or "right")", kSide, side));
    }
    out_.keeps_prompt_start = side == "right";
  }

  // REQUIRES: the grammar has been read. To a grammar, a control token that is shown would be text.
  void ReadShownTokens() {
    bool skips = true;
    fields_.ReadBool("skip_special_tokens", &skips);
    const Tokenizer* const tokenizer = context_.tokenizer;
    if (skips || tokenizer == nullptr || out_.sequence.grammar != nullptr) return;
    for (size_t i = 0; i < tokenizer->vocab_size(); ++i) {
      const TokenId id{static_cast<int32_t>(i)};
      const bool ends = tokenizer->IsEndOfGeneration(id) && !out_.sequence.ignore_eos;
      if (tokenizer->IsControl(id) && !ends) out_.sequence.shown_control_tokens.push_back(id);
    }
  }

  void ReadEnds() {
    if (names_.stop != nullptr) ReadStopStrings(names_.stop);
    for (const char* name : {"stop", "stop_sequences"}) {
      if (!IsName(names_.stop, name)) ReadStopStrings(name);
    }
    if (out_.sequence.stops.empty() && !fields_.Has("stop")) out_.sequence.stops = context_.stops;
    ReadStopTokens("stop_token_ids");
    fields_.ReadBool("ignore_eos", &out_.sequence.ignore_eos);
  }

  void ReadCuts() {
    Number("temperature", 0.0, clamps_ ? 100.0 : 2.0, &sampling_.temperature);
    // 0 is in OpenAI's range and means the best token alone.
    Number("top_p", 0.0, 1.0, &sampling_.top_p);
    sampling_.top_p = std::max(sampling_.top_p, 1e-9f);
    int64_t integer = 0;
    if (Integer("top_k", -1, INT32_MAX, &integer)) {
      sampling_.top_k = integer < 0 ? 0 : static_cast<uint32_t>(integer);
    }
    Number("min_p", 0.0, 1.0, &sampling_.min_p);
    NumberOrZero("typical_p", 0.001, 1.0, &sampling_.typical_p);
    Number("xtc_probability", 0.0, 1.0, &sampling_.xtc_probability);
    Number("xtc_threshold", 0.0, 1.0, &sampling_.xtc_threshold);
    Number("top_n_sigma", -1.0, 100.0, &sampling_.top_n_sigma);
    ReadSeed();
  }

  void ReadPenalties() {
    Number("presence_penalty", -2.0, 2.0, &sampling_.presence_penalty);
    Number("frequency_penalty", -2.0, 2.0, &sampling_.frequency_penalty);
    NumberOrZero("repeat_penalty", 0.01, 100.0, &sampling_.repetition_penalty);
    const float by_other_name = sampling_.repetition_penalty;
    Number("repetition_penalty", 0.01, 100.0, &sampling_.repetition_penalty);
    if (sampling_.repetition_penalty != by_other_name) {
      fields_.Ignore("repeat_penalty", "'repetition_penalty' has another value, which counts");
    }
    Count("repeat_last_n", -1, &sampling_.repeat_last_n);
    DryOptions& dry = sampling_.dry;
    Number("dry_multiplier", 0.0, 100.0, &dry.multiplier);
    NumberOrZero("dry_base", 1.0, 100.0, &dry.base);
    Count("dry_allowed_length", 0, &dry.allowed_length);
    Count("dry_penalty_last_n", -1, &dry.last_n);
    ReadBreakers("dry_sequence_breakers");
    ReadLogitBias(fields_, "logit_bias", context_, &sampling_.logit_bias);
  }

 private:
  static bool IsName(const char* own, std::string_view name) {
    return own != nullptr && own == name;
  }

  void ReadSeed() {
    const jinja::Value* const value = fields_.ReadValue("seed");
    out_.seed_given = context_.has_seed && value == nullptr;
    if (value == nullptr) return;
    const bool is_large = ParseNumber<uint64_t>(value->long_digits()).has_value();
    uint64_t seed = 0;
    if (Clamps("seed") && !is_large) {
      int64_t clamped = 0;
      Integer("seed", INT64_MIN, INT64_MAX, &clamped);
      seed = static_cast<uint64_t>(clamped);
    } else if (!fields_.ReadBits64("seed", &seed)) {
      return;
    }
    // To llama-server, vLLM and Ollama, -1 asks for a random seed. 2^64 - 1 only has the same bits.
    if (seed == UINT64_MAX && !is_large) return;
    sampling_.seed = seed;
    out_.seed_given = true;
  }

  void Number(const char* name, double low, double high, float* out) {
    double number = 0.0;
    const bool clamps = Clamps(name);
    if (!fields_.ReadNumber(name, clamps ? -HUGE_VAL : low, clamps ? HUGE_VAL : high, &number))
      return;
    if (number <= 0 && low > 0) return fields_.Ignore(name, kOnlyPositive);
    *out = static_cast<float>(std::clamp(number, low, high));
  }

  bool Integer(const char* name, int64_t low, int64_t high, int64_t* out) {
    if (!Clamps(name)) return fields_.ReadInteger(name, low, high, out);
    constexpr double kLargest = 9e18;  // It still fits into int64_t.
    const jinja::Value& value = *fields_.ReadValue(name);
    const int64_t whole =
        value.is(jinja::Kind::kInt)
            ? value.as_int()
            : static_cast<int64_t>(std::clamp(value.as_double(), -kLargest, kLargest));
    *out = std::clamp(whole, low, high);
    return true;
  }

  // False also for a value of another type, whose error then tells the real range.
  bool Clamps(const char* name) const {
    const jinja::Value* const value = clamps_ ? fields_.ReadValue(name) : nullptr;
    if (value == nullptr) return false;
    return value->is(jinja::Kind::kInt) ||
           (value->is(jinja::Kind::kFloat) && std::isfinite(value->as_double()));
  }

  // Clients that send every option write 0 for those that they do not mean.
  void NumberOrZero(const char* name, double low, double high, float* out) {
    const jinja::Value* const value = fields_.ReadValue(name);
    const bool is_number =
        value != nullptr && (value->is(jinja::Kind::kInt) || value->is(jinja::Kind::kFloat));
    if (is_number && value->as_double() == 0) return fields_.Ignore(name, kOnlyPositive);
    Number(name, low, high, out);
  }

  // -1 becomes kAllTokensSoFar.
  void Count(const char* name, int64_t low, uint32_t* out) {
    int64_t count = 0;
    if (Integer(name, low, INT32_MAX, &count)) *out = static_cast<uint32_t>(count);
  }

  void CheckMinTokens(const char* limit_name, int64_t limit) {
    if (out_.sequence.min_new_tokens <= limit) return;
    fields_.Fail(BadField("min_tokens", "'min_tokens' is {}, more than the {} of '{}'",
                          out_.sequence.min_new_tokens, limit, limit_name));
  }

  // llama-server and Ollama write -1 for no limit, and -2 for that of the context.
  bool SaysNoLimit(const char* name) const {
    const jinja::Value* const limit = fields_.ReadValue(name);
    return limit != nullptr && limit->is_number() &&
           (limit->as_double() == -1 || limit->as_double() == -2);
  }

  // The lowest limit counts.
  void ReadOtherLimit(const char* name) {
    int64_t count = 0;
    if (!fields_.ReadInteger(name, -2, INT32_MAX, &count) || count < 0) return;
    // llama.vim warms the cache like this.
    if (count == 0 && !out_.max_tokens.has_value() && IsName(name, "n_predict"))
      count = names_.least_max_tokens;
    // Clients that send every field write 0 for those that they do not mean.
    if (count == 0 && (out_.max_tokens.has_value() || names_.least_max_tokens > 0)) {
      return fields_.Ignore(name, "a limit of 0 tokens counts as none here");
    }
    CheckMinTokens(name, count);
    if (fields_.error().has_value() || count >= out_.max_tokens.value_or(UINT32_MAX)) return;
    out_.max_tokens = static_cast<uint32_t>(count);
    out_.fit_max_tokens = true;
  }

  // Adds to the stop strings.
  void ReadStopStrings(const char* name) {
    std::vector<std::string> stops;
    if (!fields_.ReadStrings(name, kMaxStops - out_.sequence.stops.size(), &stops,
                             /*skips_empty=*/clamps_))
      return;
    stops.insert(stops.begin(), out_.sequence.stops.begin(), out_.sequence.stops.end());
    size_t bytes = 0;
    for (const std::string& stop : stops) bytes += stop.size();
    if (bytes > kMaxStopBytes) {
      return fields_.Fail(
          BadField(name, "The strings of '{}' have {} bytes together, at most {} are allowed", name,
                   bytes, kMaxStopBytes));
    }
    out_.sequence.stops = std::move(stops);
  }

  void ReadStopTokens(const char* name) {
    std::vector<TokenId> tokens;
    if (!fields_.ReadTokens(name, context_.vocab_size, &tokens)) return;
    if (tokens.size() > kMaxStopTokens) {
      return fields_.Fail(BadField(name, "'{}' has {} ids, at most {} are allowed", name,
                                   tokens.size(), kMaxStopTokens));
    }
    out_.sequence.stop_tokens = std::move(tokens);
  }

  // SillyTavern sends the array as a string of JSON.
  void ReadBreakers(const char* name) {
    const jinja::Value* const given = fields_.ReadValue(name);
    if (given == nullptr || (fields_.IsString(name) && fields_.IsOff(name))) return;
    const jinja::Value list =
        fields_.IsString(name)
            ? jinja::ParseJson(given->view(), jinja::kMaxInnerJsonValues).value_or(*given)
            : *given;
    if (!list.is_sequence(jinja::SequenceType::kList))
      return fields_.Fail(BadField(name, "'{}' must be an array of strings", name));
    RequestFields parsed = RequestFields::Within(jinja::Value::Dict({}).With(name, list));
    SamplingOptions checked;
    parsed.ReadStrings(name, kMaxDryBreakers, &checked.dry.breakers, /*skips_empty=*/true);
    if (parsed.error().has_value()) return fields_.Fail(parsed.error());
    const Status status = checked.Validate(context_.vocab_size);
    if (!status.ok()) return fields_.Fail(BadField(name, "{}", MessageOf(status)));
    sampling_.dry.breakers = std::move(checked.dry.breakers);
  }

  RequestFields& fields_;
  const FieldNames& names_;
  const SchemaContext& context_;
  GenerationParameters& out_;
  SamplingOptions& sampling_ = out_.sequence.sampling;
  bool clamps_ = false;
};

}  // namespace

void ReadGenerationFields(RequestFields& fields, const FieldNames& names,
                          const SchemaContext& context, GenerationParameters* out) {
  ReadDelivery(fields, names, out);
  fields.ReadBool("kvasir", &out->explain);
  fields.ReadBool("return_progress", &out->return_progress);
  out->sequence.sampling = context.sampling;
  GenerationReader reader(fields, names, context, out);
  reader.ReadLength();
  reader.ReadTruncation();
  reader.ReadEnds();
  reader.ReadCuts();
  reader.ReadPenalties();
  ReadAnswerGrammar(fields, names.format, context, out);
  reader.ReadShownTokens();
}

void ReadSamplingFields(RequestFields& fields, const SchemaContext& context,
                        GenerationParameters* out) {
  const FieldNames names;
  GenerationReader reader(fields, names, context, out);
  reader.ClampNumbers();
  reader.ReadLength();
  reader.ReadEnds();
  reader.ReadCuts();
  reader.ReadPenalties();
}

void ReadPromptLimit(RequestFields& fields, GenerationParameters* out) {
  constexpr const char* kName = "truncate_prompt_tokens";
  int64_t& count = out->truncate_prompt_tokens;
  if (fields.ReadInteger(kName, -1, INT32_MAX, &count) && count == 0) {
    fields.Ignore(kName, "a prompt needs at least one token");
  }
}

}  // namespace kvasir
