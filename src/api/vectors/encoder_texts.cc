#include "api/vectors/encoder_texts.h"

#include <fmt/format.h>

#include <algorithm>
#include <span>

namespace kvasir {
namespace {

// Keeps the first error, and does nothing after it.
class TextPacker {
 public:
  using Tokens = std::span<const TokenId>;

  TextPacker(const ApiCall& call, const char* field, Generation* out)
      : call_(call), field_(field), out_(out), stop_(call.stop_check(out->parameters.timeout_s)) {}

  std::vector<TokenId> Encode(const std::string& text) {
    if (!error_.has_value() && stop_()) error_ = TimedOut();
    if (error_.has_value()) return {};
    if (call_.service.options().log_prompts) out_->log_text += text + '\n';
    auto tokens = call_.model->text->tokenizer().Encode(text, {.add_bos = false}, stop_);
    if (!tokens.ok()) error_ = ErrorFromStatus(tokens.status());
    return std::move(tokens).value_or(std::vector<TokenId>());
  }

  void Add(const TextFrame& frame, Tokens first, Tokens second = {}) {
    if (error_.has_value()) return;
    const size_t frame_size = frame.opening.size() + frame.separating.size() + frame.closing.size();
    const size_t size = frame_size + first.size() + second.size();
    const std::optional<uint32_t> cut = call_.model->TruncatedLength(out_->parameters);
    const size_t limit = cut.value_or(call_.model->context_tokens);
    if (size == 0) return Refuse("is empty");
    if (size > limit && !cut.has_value() && !call_.model->truncates) {
      Refuse(fmt::format(
          "has {} tokens{}, but this model's maximum context length is {} tokens; split "
          "the text, or let the server cut it with --truncation auto or "
          "\"truncate_prompt_tokens\": -1",
          size, frame.separating.empty() ? "" : " with the query", limit));
      error_->code = "context_length_exceeded";
      return;
    }
    if (size > limit) {
      if (limit <= frame_size) return Refuse(fmt::format("has no room in {} tokens", limit));
      // As in Transformers, the longer text of a pair is cut first.
      const size_t room = limit - frame_size;
      Tokens& shorter = first.size() <= second.size() ? first : second;
      Tokens& longer = &shorter == &first ? second : first;
      shorter = shorter.first(std::min(shorter.size(), room / 2));
      longer = longer.first(room - shorter.size());
      cuts_.Omit(Adjustments::kTruncated, path(), fmt::format("Cut to {} tokens", limit));
    }
    for (const Tokens part : std::initializer_list<Tokens>{frame.opening, first, frame.separating,
                                                           second, frame.closing})
      prompt_.tokens.insert(prompt_.tokens.end(), part.begin(), part.end());
    const auto count = static_cast<uint32_t>(std::min(size, limit));
    const auto tail = static_cast<uint32_t>(second.size() + frame.closing.size());
    prompt_.texts.push_back({count, frame.has_segments ? count - tail : UINT32_MAX});
  }

  void Refuse(std::string_view reason) {
    if (!error_.has_value()) error_ = BadField(path(), "'{}' {}", path(), reason);
  }

  std::optional<ApiError> Finish() {
    if (!error_.has_value()) call_.service.metrics().CountAdjustments(cuts_);
    out_->parameters.omitted = std::move(cuts_.omitted);
    out_->prompts = std::vector{prompt_};  // The copy has no spare capacity.
    return error_;
  }

 private:
  std::string path() const { return fmt::format("{}[{}]", field_, prompt_.texts.size()); }

  const ApiCall& call_;
  const char* const field_;
  Generation* const out_;
  const StopCheck stop_;
  Prompt prompt_;
  Adjustments cuts_;
  std::optional<ApiError> error_;
};

}  // namespace

std::optional<ApiError> FillEncoderTexts(const ApiCall& call, const EmbeddingRequest& request,
                                         Generation* out) {
  const ServedModel& model = *call.model;
  const auto& prompts = model.encoder->prompts;
  if (!request.prompt_name.empty() && !prompts.contains(request.prompt_name)) {
    std::vector<std::string> names;
    for (const auto& [name, text] : prompts) names.push_back(name);
    return BadField("prompt_name", "'prompt_name' is '{}', but this model's prompts are [{}]",
                    request.prompt_name, fmt::join(names, ", "));
  }
  const std::string& prompt =
      request.prompt_name.empty() ? model.text->vectors().prompt : prompts.at(request.prompt_name);
  const TextFrame& own = model.text->tokenizer().frame();
  const TextFrame whole = {own.opening, {}, own.closing}, ending = {{}, {}, own.closing}, bare;
  const auto is_foreign = [&](TokenId id) { return Index(id) >= int64_t{model.vocab_size}; };
  TextPacker packer(call, "input", out);
  for (const PromptInput& input : request.inputs) {
    const TextPacker::Tokens ids = input.tokens;
    if (!input.is_tokens) {
      packer.Add(request.add_special ? whole : bare, packer.Encode(prompt + input.text));
    } else if (ids.empty() || (!own.opening.empty() && ids[0] != own.opening[0]) ||
               std::ranges::any_of(ids, is_foreign)) {
      packer.Refuse(
          "must have this model's token ids, and begin with its opening token; send text "
          "instead (in LangChain, set check_embedding_ctx_length=False)");
    } else {
      const bool is_closed = std::ranges::equal(ids.last(1), own.closing);
      packer.Add(is_closed ? ending : bare, ids.first(ids.size() - is_closed));
    }
  }
  return packer.Finish();
}

std::optional<ApiError> FillEncoderPairs(const ApiCall& call, const RerankRequest& request,
                                         Generation* out) {
  if (!request.instruction.value_or("").empty())
    return BadField("instruction", "This model takes no 'instruction'; leave that out");
  const TextModel& text = *call.model->text;
  TextPacker packer(call, request.form.field(), out);
  const std::vector<TokenId> query = packer.Encode(text.vectors().prompt + request.query);
  for (const std::string& document : request.documents) {
    std::vector<TokenId> tokens = packer.Encode(document);
    if (const size_t most = request.max_document_tokens)
      tokens.resize(std::min(tokens.size(), most));
    packer.Add(text.tokenizer().frame(), query, tokens);
  }
  return packer.Finish();
}

}  // namespace kvasir
