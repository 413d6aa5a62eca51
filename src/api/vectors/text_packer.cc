#include "api/vectors/text_packer.h"

#include <fmt/format.h>

#include <algorithm>
#include <map>
#include <span>

#include "api/adapter_choice.h"
#include "api/vectors/framed_prompts.h"
#include "api/vectors/prompt_choice.h"
#include "api/vectors/text_limit.h"

namespace kvasir {
namespace {

constexpr const char* kAdviceOnIds =
    "send text instead (in LangChain, set check_embedding_ctx_length=False)";

// Keeps the first error, and does nothing after it, so that a refusal is quick.
class TextPacker {
 public:
  using Tokens = std::span<const TokenId>;

  TextPacker(const ApiCall& call, const char* field, bool has_pairs, const TextOptions& options,
             Generation* out)
      : call_(call),
        model_(*call.model),
        field_(field),
        has_pairs_(has_pairs),
        options_(options),
        out_(out),
        stop_(call.stop_check(out->parameters.timeout_s)),
        limit_(model_, out->parameters, options) {
    out->prompts.assign(model_.encoder != nullptr ? 1 : 0, Prompt());
  }

  const StopCheck& stop() const { return stop_; }
  const TextLimit& limit() const { return limit_; }

  void Log(std::string_view text) {
    if (!call_.service.options().log_prompts) return;
    if (!out_->log_text.empty()) out_->log_text += '\n';
    out_->log_text += text;
  }

  // At most `count` tokens, from the end that a cut keeps.
  std::vector<TokenId> Encode(std::string_view text, size_t count) {
    if (!GoesOn()) return {};
    auto tokens = model_.text->vector_tokenizer().EncodeUpTo(text, parses_special(),
                                                             {count, limit_.kept}, stop_);
    if (!tokens.ok()) error_ = ErrorFromStatus(tokens.status());
    return std::move(tokens).value_or(std::vector<TokenId>());
  }

  // How many tokens at the start of each text stand for this prompt, if the model does not pool it.
  // sentence-transformers counts those of the prompt alone, without a special token at their end.
  uint32_t UnpooledTokens(const std::string& prompt) {
    const VectorSettings& settings = model_.text->vectors();
    if (settings.pools_prompt || prompt.empty() ||
        settings.pooling.value_or(Pooling::kLast) == Pooling::kLast)
      return 0;
    std::vector<TokenId> tokens = Encode(prompt, limit_.tokens);
    const TextFrame frame = FrameOfTexts();
    tokens.insert(tokens.begin(), frame.opening.begin(), frame.opening.end());
    tokens.insert(tokens.end(), frame.closing.begin(), frame.closing.end());
    const bool ends_special = !tokens.empty() && model_.text->tokenizer().IsControl(tokens.back());
    return std::min(static_cast<uint32_t>(tokens.size()), limit_.tokens) - (ends_special ? 1 : 0);
  }

  void AddText(std::string_view text, uint32_t unpooled_tokens) {
    Add(FrameOfTexts(), Encode(text, limit_.counted_tokens()), {}, unpooled_tokens);
    CheckInvocationOf(text);
  }

  // The ids get no tokens around them. If they have the model's own, a cut keeps these.
  void AddIds(Tokens ids) {
    const std::vector<TokenId>& opening = model_.text->tokenizer().frame().opening;
    const std::vector<TokenId>& closing = model_.text->vectors().appended;
    const bool is_foreign = std::ranges::any_of(
        ids, [this](TokenId id) { return Index(id) >= int64_t{model_.vocab_size}; });
    TextFrame frame;
    if (std::ranges::equal(ids.first(std::min(ids.size(), opening.size())), opening)) {
      frame.opening = opening;
      ids = ids.subspan(opening.size());
    }
    if (std::ranges::equal(ids.last(std::min(ids.size(), closing.size())), closing)) {
      frame.closing = closing;
      ids = ids.first(ids.size() - closing.size());
    }
    if (is_foreign)
      return Refuse(fmt::format("must have this model's token ids; {}", kAdviceOnIds));
    if (model_.encoder != nullptr && frame.opening != opening)
      return Refuse(fmt::format("must begin with this model's opening token; {}", kAdviceOnIds));
    const bool is_framed = frame.opening == opening && frame.closing == closing &&
                           !(opening.empty() && closing.empty());
    // Without the model's own tokens around them, ids may be those of any tokenizer.
    const bool is_marked = is_framed || (model_.encoder != nullptr && !opening.empty());
    if (!is_marked && options_.add_special) {
      return Refuse(
          fmt::format("has token ids that may come from another model's tokenizer; {}. For this "
                      R"(model's own ids, send "add_special_tokens": false)",
                      kAdviceOnIds));
    }
    Add(frame, ids, {}, 0);
    if (!failed())
      error_ = CheckInvocationKept(call_, call_.adapter.InvocationsIn(ids),
                                   out_->prompts.back().tokens, field_);
  }

  // Only for a decoder.
  void AddFramed(const FramedPrompts& prompts, std::string_view text, uint32_t max_text_tokens) {
    if (!GoesOn()) return;
    StatusOr<FramedPrompts::Framed> framed = prompts.For(text, limit_, max_text_tokens);
    if (!framed.ok()) {
      error_ = RefusedField(path(), fmt::format("'{}'", path()), framed.status());
    } else if (framed->is_cut && !limit_.cuts) {
      RefuseLength(framed->whole_tokens);
    } else if (framed->prompt.tokens.empty()) {
      Refuse("is empty");
    } else {
      if (framed->is_cut) NoteCut();
      out_->prompts.push_back(std::move(framed->prompt));
      ++index_;
      if (framed->is_cut || max_text_tokens > 0) CheckInvocationOf(text);
    }
  }

  // `second` is the document of a pair.
  void Add(const TextFrame& frame, Tokens first, Tokens second, uint32_t unpooled_tokens) {
    if (error_.has_value()) return;
    const size_t frame_size = frame.opening.size() + frame.separating.size() + frame.closing.size();
    const size_t size = frame_size + first.size() + second.size();
    if (size == 0) return Refuse("is empty");
    if (size > limit_.tokens) {
      if (!limit_.cuts) return RefuseLength(size);
      if (limit_.tokens <= frame_size)
        return Refuse(fmt::format("has no room in {} tokens", limit_.tokens));
      // As in Transformers, the longer text of a pair is cut first.
      const size_t room = limit_.tokens - frame_size;
      Tokens& shorter = first.size() <= second.size() ? first : second;
      Tokens& longer = &shorter == &first ? second : first;
      shorter = Kept(shorter, std::min(shorter.size(), room / 2));
      longer = Kept(longer, room - shorter.size());
      NoteCut();
    }
    const auto count = static_cast<uint32_t>(std::min<size_t>(size, limit_.tokens));
    if (unpooled_tokens >= count)
      return Refuse("has no token behind its prompt, which this model's include_prompt leaves out");
    Prompt& prompt =
        model_.encoder != nullptr ? out_->prompts.front() : out_->prompts.emplace_back();
    for (const Tokens part : std::initializer_list<Tokens>{frame.opening, first, frame.separating,
                                                           second, frame.closing})
      prompt.tokens.insert(prompt.tokens.end(), part.begin(), part.end());
    const auto tail = static_cast<uint32_t>(second.size() + frame.closing.size());
    prompt.texts.push_back(
        {count, frame.has_segments ? count - tail : UINT32_MAX, unpooled_tokens});
    ++index_;
  }

  bool failed() const { return error_.has_value(); }

  std::optional<ApiError> Finish() {
    if (!error_.has_value()) call_.service.metrics().CountAdjustments(cuts_);
    out_->parameters.omitted = std::move(cuts_.omitted);
    for (Prompt& prompt : out_->prompts) prompt.tokens.shrink_to_fit();
    return error_;
  }

 private:
  std::string path() const { return fmt::format("{}[{}]", field_, index_); }

  bool parses_special() const {
    return options_.parse_special.value_or(model_.text->vectors().parses_special);
  }

  // For the text that was added last.
  void CheckInvocationOf(std::string_view text) {
    if (failed()) return;
    error_ =
        CheckInvocationKept(call_, text, parses_special(), out_->prompts.back().tokens, field_);
  }

  bool GoesOn() {
    if (!error_.has_value() && stop_()) error_ = TimedOut();
    return !error_.has_value();
  }

  TextFrame FrameOfTexts() const {
    if (!options_.add_special) return {};
    return {model_.text->tokenizer().frame().opening, {}, model_.text->vectors().appended};
  }

  Tokens Kept(Tokens tokens, size_t count) const {
    return limit_.kept == KeptEnd::kStart ? tokens.first(count) : tokens.last(count);
  }

  void NoteCut() {
    cuts_.Omit(Adjustments::kTruncated, path(), fmt::format("Cut to {} tokens", limit_.tokens));
  }

  void Refuse(std::string_view reason) {
    if (!error_.has_value()) error_ = BadField(path(), "'{}' {}", path(), reason);
  }

  void RefuseLength(size_t size) {
    const bool at_least = size >= limit_.counted_tokens();
    if (model_.encoder == nullptr && !limit_.is_folders) {
      error_ = model_.TooLong(size, 0, has_pairs_ ? "query and document" : field_, at_least);
      if (has_pairs_) error_->param = path();
    } else {
      Refuse(fmt::format("has {}{} tokens{}, but this model's maximum context length is {} tokens.",
                         at_least ? "at least " : "", size, has_pairs_ ? " with the query" : "",
                         limit_.tokens));
      error_->code = "context_length_exceeded";
    }
    error_->message +=
        R"( To have it cut, send "truncate": true, or serve with --truncation auto.)";
  }

  const ApiCall& call_;
  const ServedModel& model_;
  const char* const field_;
  const bool has_pairs_;
  const TextOptions& options_;
  Generation* const out_;
  const StopCheck stop_;
  const TextLimit limit_;
  size_t index_ = 0;  // That of the next text.
  Adjustments cuts_;
  std::optional<ApiError> error_;
};

void PackEncoderPairs(const TextFrame& frame, const std::string& prompt,
                      const RerankRequest& request, TextPacker& packer) {
  const std::string query_text = prompt + request.query;
  const uint32_t unpooled_tokens = packer.UnpooledTokens(prompt);
  const size_t most = request.max_document_tokens > 0 ? request.max_document_tokens : SIZE_MAX;
  size_t query_count = packer.limit().counted_tokens();
  std::vector<TokenId> query = packer.Encode(query_text, query_count);
  for (const std::string& text : request.documents) {
    packer.Log(text);
    std::vector<TokenId> document = packer.Encode(text, std::min(most, query_count));
    // The longer text gets the odd token of a cut, so both are read until the shorter one ends.
    while (packer.limit().cuts && query.size() == query_count && document.size() == query_count) {
      query_count *= 4;
      query = packer.Encode(query_text, query_count);
      document = packer.Encode(text, std::min(most, query_count));
    }
    packer.Add(frame, query, document, unpooled_tokens);
  }
}

}  // namespace

std::optional<ApiError> PackTexts(const ApiCall& call, EmbeddingRequest& request, Generation* out) {
  const VectorSettings& settings = call.model->text->vectors();
  PromptChoice choice(settings);
  if (auto error = choice.ChooseByName(request.texts.prompt_name)) return error;
  if (!request.role.empty() && !choice.ChooseByRole(request.role))
    out->parameters.ignored.push_back({request.role_field, "the model has no such prompt"});
  TextPacker packer(call, request.form.field(), /*has_pairs=*/false, request.texts, out);
  const uint32_t unpooled_tokens = packer.UnpooledTokens(choice.prompt());
  std::map<bool, FramedPrompts> messages;  // With the prompt, and without it.
  for (PromptInput& input : request.inputs) {
    if (packer.failed()) break;
    packer.Log(input.text);
    if (input.is_tokens) {
      packer.AddIds(input.tokens);
      continue;
    }
    const bool has_prompt = choice.GoesBefore(&input.text);
    const std::string_view prompt = has_prompt ? choice.prompt() : std::string_view();
    if (!settings.as_messages) {
      packer.AddText(input.text.insert(0, prompt), has_prompt ? unpooled_tokens : 0);
      continue;
    }
    if (!messages.contains(has_prompt)) {
      auto made = FramedPrompts::ForEmbedding(*call.model, prompt, packer.stop());
      if (!made.ok()) return RefusedField("model", kCannotEmbed, made.status());
      messages.emplace(has_prompt, *std::move(made));
    }
    packer.AddFramed(messages.at(has_prompt), input.text, 0);
  }
  request.inputs.clear();
  return packer.Finish();
}

std::optional<ApiError> PackPairs(const ApiCall& call, const RerankRequest& request,
                                  Generation* out) {
  const ServedModel& model = *call.model;
  PromptChoice choice(model.text->vectors());
  if (auto error = choice.ChooseByName(request.texts.prompt_name)) return error;
  TextPacker packer(call, request.form.field(), /*has_pairs=*/true, request.texts, out);
  packer.Log(request.query);
  if (model.encoder != nullptr) {
    if (!request.instruction.value_or("").empty())
      return BadField("instruction", "This model takes no 'instruction'; leave that out");
    PackEncoderPairs(model.text->tokenizer().frame(), choice.prompt(), request, packer);
    return packer.Finish();
  }
  if (auto error = CheckTextLength(model, request.query, 0, "query")) return error;
  std::optional<std::string> instruction = request.instruction;
  if (!instruction.has_value() && !request.texts.prompt_name.empty() &&
      model.text->vectors().prompts.contains(request.texts.prompt_name))
    instruction = choice.prompt();
  const auto prompts = FramedPrompts::ForRanking(model, request.query, instruction, packer.stop());
  if (!prompts.ok()) return RefusedField("model", kCannotRank, prompts.status());
  for (const std::string& document : request.documents) {
    packer.Log(document);
    packer.AddFramed(*prompts, document, request.max_document_tokens);
  }
  return packer.Finish();
}

}  // namespace kvasir
