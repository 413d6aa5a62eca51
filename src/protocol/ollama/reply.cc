#include "protocol/ollama/reply.h"

#include <algorithm>
#include <nlohmann/json.hpp>
#include <optional>
#include <utility>
#include <vector>

#include "base/json.h"
#include "base/json_shape.h"
#include "base/unix_time.h"
#include "protocol/block_reply.h"
#include "protocol/openai/reply.h"

namespace kvasir {
namespace {

// All of an answer, or what a line adds to it.
struct OllamaPiece {
  std::string text = {};
  std::string thoughts = {};
  Json calls = {};
};

// `end` has the members of the last line, from "done" on.
std::string OllamaLine(OllamaForm form, const std::string& model, const std::string& created,
                       const OllamaPiece& piece, const Json& end = {}) {
  const bool is_chat = form == OllamaForm::kChat;
  std::string line =
      fmt::format(R"({{"model":{},"created_at":"{}",{}:{})", JsonString(model), created,
                  is_chat ? R"("message":{"role":"assistant","content")" : R"("response")",
                  JsonString(piece.text));
  if (!piece.thoughts.empty()) line += R"(,"thinking":)" + JsonString(piece.thoughts);
  if (!piece.calls.empty()) line += R"(,"tool_calls":)" + DumpJson(piece.calls);
  line += is_chat ? "}," : ",";
  line += end.is_null() ? R"("done":false})" : DumpJson(end).substr(1);
  return line;
}

// Clients divide by durations, so none is 0.
int64_t OllamaDuration(TimeUs us) { return std::max<TimeUs>(us, 1) * 1000; }

// Without its images, whose placeholders would be text in the next prompt.
std::vector<TokenId> TextTokensOf(const Prompt& prompt) {
  std::vector<TokenId> tokens = prompt.tokens;
  for (auto image = prompt.images.rbegin(); image != prompt.images.rend(); ++image)
    tokens.erase(tokens.begin() + image->offset, tokens.begin() + image->end());
  return tokens;
}

class OllamaWriter : public BlockReply {
 public:
  OllamaWriter(const Generation& generation, OllamaForm form)
      : BlockReply(generation),
        form_(form),
        model_(generation.model_name),
        created_(FormatUtcTime(generation.created)),
        wants_logprobs_(generation.parameters.want_logprobs) {
    style_.tokenizer = generation.tokenizer;
    if (form == OllamaForm::kText) context_ = TextTokensOf(generation.prompts.front());
  }

  void AddToken(size_t prompt, TokenEvent&& event) override {
    is_cut_ = event.finish == FinishReason::kLength;
    if (form_ == OllamaForm::kText) context_.push_back(event.token);
    if (wants_logprobs_ && !style_.tokenizer->IsEndOfGeneration(event.token)) {
      Json token = ChatTokenWithTop(style_, event.token, event.logprobs);
      if (event.logprobs.top.empty()) token.erase("top_logprobs");
      logprobs_ += (logprobs_.empty() ? "" : ",") + DumpJson(token);
    }
    if (form_ != OllamaForm::kRaw) return BlockReply::AddToken(prompt, std::move(event));
    raw_bytes_ += event.text.size();
    Add({AnswerEvent::Kind::kContent, std::move(event.text)});
  }

  void ShowProgress(size_t /*prompt*/, const PromptProgress& progress) override {
    std::string line = Line({});
    stream().Send({}, line.insert(line.size() - 1, ProgressMember(progress)));
  }

  // Clients read every line as JSON, so the stream has no other sign of life.
  void KeepAlive() override { stream().Send({}, Line({})); }

  size_t bytes() const override {
    constexpr size_t kContextTokenBytes = 24;  // As a value of JSON, and as its text.
    return BlockReply::bytes() + raw_bytes_ + logprobs_.size() +
           context_.size() * kContextTokenBytes;
  }

 private:
  std::string Line(const OllamaPiece& piece, const Json& end = {}) const {
    return OllamaLine(form_, model_, created_, piece, end);
  }

  // With the log-probabilities that no line has shown yet.
  std::string WithLogProbs(std::string text) const {
    if (!logprobs_.empty()) text.insert(text.size() - 1, R"(,"logprobs":[)" + logprobs_ + "]");
    return text;
  }

  void Send(const OllamaPiece& piece) {
    stream().Send({}, WithLogProbs(Line(piece)));
    logprobs_.clear();
  }

  // A call has no form for arguments that are cut off or malformed, so it then becomes text.
  static void AddCall(const Block& call, size_t index, OllamaPiece* piece) {
    const Json arguments =
        !call.is_partial && HasSaneShape(call.text) ? ReadJson(call.text) : Json();
    if (!arguments.is_object()) {
      piece->text +=
          fmt::format(R"({{"name": {}, "arguments": {})", DumpJson(call.name), call.text);
      return;
    }
    piece->calls.push_back(
        {{"id", call.id},
         {"function", {{"index", index}, {"name", call.name}, {"arguments", arguments}}}});
  }

  std::string LastLine(const OllamaPiece& piece) const {
    const UsageCounts& usage = end().usage;
    Json line;
    line["done"] = true;
    line["done_reason"] = is_cut_ ? "length" : "stop";
    for (const TokenId token : context_) line["context"].push_back(Index(token));
    line["total_duration"] = OllamaDuration(usage.total_us);
    line["load_duration"] = OllamaDuration(usage.queue_us);
    line["prompt_eval_count"] = usage.prompt_tokens;
    line["prompt_eval_duration"] = OllamaDuration(usage.prefill_us);
    line["eval_count"] = usage.completion_tokens;
    line["eval_duration"] = OllamaDuration(usage.decode_us);
    return WithLogProbs(Line(piece, line));
  }

  std::string Whole() const override {
    OllamaPiece piece;
    for (const Block& block : blocks()) {
      if (block.kind == Kind::kText) piece.text += block.text;
      if (block.kind == Kind::kReasoning) piece.thoughts += block.text;
      if (block.kind == Kind::kCall) AddCall(block, piece.calls.size(), &piece);
    }
    return LastLine(piece);
  }

  void OnOpen(uint64_t /*prompt_tokens*/) override {}
  void OnBegin(const Block& /*block*/) override {}

  void OnText(const Block& block, std::string_view text) override {
    if (block.kind == Kind::kText) Send({.text = std::string(text)});
    if (block.kind == Kind::kReasoning) Send({.thoughts = std::string(text)});
  }

  void OnEnd(const Block& block) override {
    if (block.kind != Kind::kCall) return;
    OllamaPiece piece;
    AddCall(block, sent_call_count_, &piece);
    sent_call_count_ += piece.calls.size();
    Send(piece);
  }

  void OnFinish() override { stream().Send({}, Explained(LastLine({}))); }

  const OllamaForm form_;
  const std::string model_;
  const std::string created_;
  const bool wants_logprobs_;
  ReplyStyle style_;
  std::vector<TokenId> context_;
  std::string logprobs_;  // The items of a JSON array.
  size_t raw_bytes_ = 0;
  size_t sent_call_count_ = 0;
  bool is_cut_ = false;
};

class OllamaVectorWriter : public ReplyWriter {
 public:
  OllamaVectorWriter(const std::string& model, bool is_single,
                     std::unique_ptr<EmbeddingsWriter> list)
      : model_(DumpJson(model)), is_single_(is_single), list_(std::move(list)) {}

  void AddVector(size_t prompt, std::vector<double>&& vector) override {
    list_->AddVector(prompt, std::move(vector));
  }
  void Explain(const Explanation& explanation) override { explanation_ = explanation; }
  size_t bytes() const override { return list_->bytes(); }

  bool has_parts() const override { return list_->has_parts(); }
  std::string TakePart() override {
    const std::string part = list_->TakePart();
    return part.empty() ? part : TakeOpening() + part;
  }

  std::string Finish(const UsageCounts& usage) override {
    if (list_ == nullptr) {
      return is_single_ ? R"({"embedding":[]})"
                        : fmt::format(R"({{"model":{},"embeddings":[]}})", model_);
    }
    const std::string list = list_->Finish(usage);
    return WithExplanation(
        is_single_ ? fmt::format(R"({{"embedding":{}}})", list.substr(1, list.size() - 2))
                   : fmt::format(R"({}{},"total_duration":{},)"
                                 R"("load_duration":{},"prompt_eval_count":{}}})",
                                 TakeOpening(), list, OllamaDuration(usage.total_us),
                                 OllamaDuration(usage.queue_us), usage.prompt_tokens),
        explanation_);
  }

 private:
  std::string TakeOpening() {
    if (std::exchange(has_opened_, true)) return {};
    return fmt::format(R"({{"model":{},"embeddings":)", model_);
  }

  const std::string model_;  // As JSON.
  const bool is_single_;
  const std::unique_ptr<EmbeddingsWriter> list_;
  std::optional<Explanation> explanation_;
  bool has_opened_ = false;
};

}  // namespace

std::unique_ptr<ReplyWriter> MakeOllamaWriter(const Generation& generation, OllamaForm form) {
  return std::make_unique<OllamaWriter>(generation, form);
}

std::string FormatOllamaDone(OllamaForm form, const std::string& model, int64_t created,
                             const char* reason) {
  return OllamaLine(form, model, FormatUtcTime(created), {},
                    {{"done", true}, {"done_reason", reason}});
}

std::unique_ptr<ReplyWriter> MakeOllamaVectorWriter(const std::string& model, bool is_single,
                                                    std::unique_ptr<EmbeddingsWriter> list) {
  return std::make_unique<OllamaVectorWriter>(model, is_single, std::move(list));
}

std::string FormatOllamaError(const ApiError& error) {
  return DumpJson({{"error", error.message}});
}

}  // namespace kvasir
