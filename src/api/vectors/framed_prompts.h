// FramedPrompts: puts each of many texts into the same template, to be ranked or embedded.
//
// For ranking that is the chat template, if it is written for messages with the roles "query" and
// "document", and otherwise the model's template for reranking. Thread: one.
#ifndef KVASIR_API_VECTORS_FRAMED_PROMPTS_H_
#define KVASIR_API_VECTORS_FRAMED_PROMPTS_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "api/served_model.h"
#include "api/vectors/text_limit.h"
#include "base/stop_check.h"
#include "request/prompt.h"

namespace kvasir {

class FramedPrompts {
 public:
  // `model` and `query` must outlive the result. `instruction` replaces the model's own. An error
  // says why the model has no such prompts.
  static StatusOr<FramedPrompts> ForRanking(const ServedModel& model, std::string_view query,
                                            const std::optional<std::string>& instruction,
                                            StopCheck stop);
  // For a model that embeds a text as a user's message. `prompt` is the system's.
  static StatusOr<FramedPrompts> ForEmbedding(const ServedModel& model, std::string_view prompt,
                                              StopCheck stop);

  struct Framed {
    Prompt prompt;
    bool is_cut = false;      // It has exceeded the limit,
    size_t whole_tokens = 0;  // with so many tokens. They are counted up to limit.counted_tokens().
  };
  // Cuts the document to `max_document_tokens` (0: no limit), and the prompt to `limit`. The
  // template's text after the document always stays, and in a ranking also that before it. A ranking
  // fails if nothing of the document would be left, unless the limit is the folder's.
  StatusOr<Framed> For(std::string_view document, const TextLimit& limit,
                       uint32_t max_document_tokens) const;

 private:
  // A long opening or closing is tokenized only once. Its seam is the part next to the document, which
  // is tokenized again with each.
  struct Seam {
    std::vector<TokenId> tokens;  // Empty: there is no seam.
    size_t sure_tokens = 0;       // So many of them, from the document on, are those of the whole.
    std::string rest;             // The text that is no part of the seam.
  };

  FramedPrompts(const ServedModel& model, std::optional<std::string_view> query, StopCheck stop);
  Status Measure();
  Status Share(const TracedText& opening);
  Status KeepClosing(const TracedText& closing);
  StatusOr<std::string_view> Shorten(std::string_view document, TokenLimit limit) const;
  StatusOr<std::vector<TokenId>> TokensOf(std::string_view document) const;
  StatusOr<std::vector<TokenId>> EncodeWithOpening(const TracedText& text) const;
  void Cut(size_t count, KeptEnd kept, std::vector<TokenId>& tokens) const;
  uint32_t SharedCount(const std::vector<TokenId>& tokens) const;
  StatusOr<TracedText> Render(std::string_view document) const;
  StatusOr<TracedText> RenderMessages(std::string_view document) const;
  StatusOr<std::vector<TokenId>> Encode(const TracedText& text, bool is_beginning) const;

  const ServedModel* model_;
  const VectorSettings* settings_;
  std::optional<std::string_view> query_;  // nullopt: for embeddings.
  StopCheck stop_;
  std::string instruction_;  // Empty: the template's own.
  bool by_messages_ = true;
  bool is_formatted_ = false;  // The client has put the template's text around query and document.
  std::vector<TokenId> shared_;   // All before the document,
  std::vector<TokenId> closing_;  // and all after it.
  Seam opening_seam_;
  Seam closing_seam_;
};

}  // namespace kvasir

#endif  // KVASIR_API_VECTORS_FRAMED_PROMPTS_H_
