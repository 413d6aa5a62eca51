// RerankPrompts: the prompts that ask a model whether each document answers one query.
//
// Their text comes from the chat template, if that is written for messages with the roles "query" and
// "document". Otherwise it comes from the model's template for reranking. Thread: one.
#ifndef KVASIR_API_VECTORS_RERANK_PROMPT_H_
#define KVASIR_API_VECTORS_RERANK_PROMPT_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "api/served_model.h"
#include "base/stop_check.h"
#include "engine/prompt.h"

namespace kvasir {

class RerankPrompts {
 public:
  // `model` and `query` must outlive the result. `instruction` replaces the model's own. The error
  // says why there is no prompt.
  static StatusOr<RerankPrompts> Create(const ServedModel& model, std::string_view query,
                                        const std::optional<std::string>& instruction,
                                        StopCheck stop);

  // A prompt with more than `max_tokens` loses the end of its document, and then of what precedes
  // that. The template's text after the document always stays.
  StatusOr<Prompt> For(std::string_view document, uint32_t max_tokens) const;

 private:
  RerankPrompts(const ServedModel& model, std::string_view query, StopCheck stop);
  StatusOr<TracedText> Render(std::string_view document) const;
  StatusOr<TracedText> RenderMessages(std::string_view document) const;
  StatusOr<std::vector<TokenId>> Encode(const TracedText& text, bool add_bos) const;

  const ServedModel* model_;
  std::string_view query_;
  StopCheck stop_;
  std::string instruction_;  // Empty: the template's own.
  bool by_messages_ = false;
  bool is_formatted_ = false;  // The client has put the template's text around query and document.
  std::vector<TokenId> shared_;  // All before the document,
  size_t closing_tokens_ = 0;    // and how many tokens follow it.
};

}  // namespace kvasir

#endif  // KVASIR_API_VECTORS_RERANK_PROMPT_H_
