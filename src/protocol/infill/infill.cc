#include "protocol/infill/infill.h"

#include <nlohmann/json.hpp>
#include <utility>

#include "base/json.h"
#include "protocol/generation.h"
#include "protocol/generation_fields.h"
#include "protocol/reply_writer.h"
#include "protocol/sse.h"

namespace kvasir {
namespace {

void ReadInfillFiles(RequestFields& fields, std::vector<InfillRequest::File>* out) {
  const jinja::Value* const files = fields.ReadArray("input_extra");
  if (files == nullptr) return;
  for (const jinja::Value& file : files->items()) {
    const jinja::Value* const text = FindMember(file, "text");
    if (text == nullptr || !text->is(jinja::Kind::kString)) {
      return fields.Fail(
          WrongMember(fmt::format("input_extra[{}].text", out->size()), text, "a string"));
    }
    out->push_back({std::string(StringMember(file, "filename")), std::string(text->view())});
  }
}

class InfillWriter : public ReplyWriter {
 public:
  InfillWriter(const Generation& generation, bool truncated, uint32_t context_tokens)
      : model_(generation.model_name),
        stops_(generation.parameters.sequence.stops),
        truncated_(truncated),
        context_tokens_(context_tokens) {}

  void Open(EventStream& stream) override { stream_ = &stream; }
  void Explain(const Explanation& explanation) override { explanation_ = explanation; }
  size_t bytes() const override { return content_.size(); }

  void ShowProgress(size_t /*prompt*/, const PromptProgress& progress) override {
    stream_->Send({}, R"({"content":"","stop":false)" + ProgressMember(progress) + "}");
  }

  void SendEmptyEvent() override { stream_->Send({}, R"({"content":"","stop":false})"); }

  void AddToken(size_t /*prompt*/, TokenEvent&& event) override {
    finish_ = event.finish;
    if (event.matched_stop.has_value()) stopping_word_ = stops_[*event.matched_stop];
    if (stream_ == nullptr) {
      content_ += event.text;
    } else if (!event.text.empty()) {
      stream_->Send({}, DumpJson({{"content", event.text}, {"stop", false}}));
    }
  }

  // The last event of a stream is the whole reply without its content. Routers read "usage".
  std::string Finish(const UsageCounts& usage) override {
    const char* const by_itself = stopping_word_.empty() ? "eos" : "word";
    std::string reply =
        DumpJson({{"content", content_},
                  {"stop", true},
                  {"stop_type", finish_ == FinishReason::kStop ? by_itself : "limit"},
                  {"stopping_word", stopping_word_},
                  {"model", model_},
                  {"truncated", truncated_},
                  {"generation_settings", {{"n_ctx", context_tokens_}}},
                  {"tokens_evaluated", usage.prompt_tokens},
                  {"tokens_cached", usage.cached_tokens},
                  {"tokens_predicted", usage.completion_tokens},
                  {"timings",
                   {{"cache_n", usage.cached_tokens},
                    {"prompt_n", usage.prompt_tokens - usage.cached_tokens},
                    {"prompt_ms", explanation_.prefill_ms},
                    {"predicted_n", usage.completion_tokens},
                    {"predicted_ms", explanation_.decode_ms}}},
                  {"usage",
                   {{"prompt_tokens", usage.prompt_tokens},
                    {"completion_tokens", usage.completion_tokens},
                    {"prompt_tokens_details", {{"cached_tokens", usage.cached_tokens}}}}}});
    reply = WithExplanation(std::move(reply), explanation_);
    if (stream_ == nullptr) return reply;
    stream_->Send({}, reply);
    return {};
  }

 private:
  const std::string model_;
  const std::vector<std::string> stops_;
  const bool truncated_;
  const uint32_t context_tokens_;
  EventStream* stream_ = nullptr;
  std::string content_;
  std::string stopping_word_;
  FinishReason finish_ = FinishReason::kNone;
  Explanation explanation_;
};

}  // namespace

constinit const Protocol kInfillProtocol = {
    .read = nullptr,
    .make_writer = nullptr,
    .error_body = FormatError,
    .error_event = [](const ApiError& error, uint64_t /*sent*/) { return FormatError(error); },
    .framing = {kSseContentType, kDataEvents.frame, /*end=*/""},
};

std::optional<ApiError> ParseInfillRequest(std::string_view body, const SchemaContext& context,
                                           InfillRequest* out) {
  RequestFields fields(body, "infill");
  ReadGenerationFields(fields, {.least_max_tokens = 0}, context, &out->generation);
  out->generation.fit_max_tokens = true;
  out->generation.explain = true;  // The explanation has the times for "timings".
  const bool has_prefix = fields.ReadString("input_prefix", Tokenizer::kMaxTextBytes, &out->prefix);
  if (!fields.ReadString("input_suffix", Tokenizer::kMaxTextBytes, &out->suffix) && !has_prefix) {
    fields.Fail(BadField("input_prefix", "'input_prefix' is missing; a string is expected"));
  }
  fields.ReadString("prompt", Tokenizer::kMaxTextBytes, &out->begun);
  int64_t indent = 0;
  fields.ReadInteger("n_indent", 0, INT32_MAX, &indent);
  out->generation.sequence.min_indent = static_cast<uint32_t>(indent);
  ReadInfillFiles(fields, &out->files);
  out->generation.ignored = fields.Ignored();
  return fields.error();
}

std::unique_ptr<ReplyWriter> MakeInfillWriter(const Generation& generation, bool truncated,
                                              uint32_t context_tokens) {
  return std::make_unique<InfillWriter>(generation, truncated, context_tokens);
}

}  // namespace kvasir
