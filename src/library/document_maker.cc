#include "library/document_maker.h"

#include <utility>

#include "kv/block_hash.h"

namespace kvasir {
namespace {

Document WithoutParts(const std::string& name, const DocumentText& text) {
  return {.name = name,
          .problem = std::string(MessageOf(text.status)),
          .converted_name = text.kept_name,
          .text_digest = text.status.ok() ? ToHex(DigestOfText(text.text)) : "",
          .page_starts = text.page_starts,
          .warning = text.warning,
          .missing_package = text.missing_package};
}

}  // namespace

DocumentMaker::DocumentMaker(TextCache kept, uint32_t max_part_tokens, SizeOfText count_tokens)
    : kept_(std::move(kept)),
      max_part_tokens_(max_part_tokens),
      count_tokens_(std::move(count_tokens)) {}

MadeDocument DocumentMaker::Find(const std::string& name, std::string_view bytes,
                                 const KnownCuts& cuts) const {
  const DocumentText text = reader_.Find(name, bytes);
  Document document = WithoutParts(name, text);
  if (text.status.ok()) {
    document.parts = cuts.PartsOf(text.text, document.text_digest);
    if (document.parts.empty()) document.parts = Cut(text.text);
  }
  return {std::make_shared<const Document>(std::move(document)), text.needs_conversion};
}

MadeDocument DocumentMaker::Convert(const std::string& name, std::string_view bytes,
                                    const std::shared_ptr<const Document>& earlier,
                                    const std::atomic<bool>& stops) const {
  const DocumentText text = reader_.Convert(name, bytes, stops);
  Document document = WithoutParts(name, text);
  if (text.status.ok()) {
    const bool is_known = earlier != nullptr && earlier->text_digest == document.text_digest;
    document.parts = is_known ? earlier->parts : Cut(text.text);
  }
  if (earlier != nullptr && *earlier == document) return {earlier, text.needs_conversion};
  return {std::make_shared<const Document>(std::move(document)), text.needs_conversion};
}

void DocumentMaker::Stop() {
  MutexLock lock(counting_mutex_);
  count_tokens_ = nullptr;
}

std::vector<Document::Part> DocumentMaker::Cut(std::string_view text) const {
  return CutIntoParts(text, max_part_tokens_,
                      [this](std::string_view piece) { return CountTokens(piece); });
}

uint32_t DocumentMaker::CountTokens(std::string_view text) const {
  MutexLock lock(counting_mutex_);
  return count_tokens_ != nullptr ? count_tokens_(text) : 0;
}

}  // namespace kvasir
