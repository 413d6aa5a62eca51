#include "library/retired_documents.h"

namespace kvasir {

void RetiredDocuments::Add(const Documents& documents, TimeUs now) {
  constexpr TimeUs kKeptUs = 3'600'000'000;
  constexpr uint64_t kMaxKeptBytes = 32'000'000;
  for (const std::shared_ptr<const Document>& document : documents) {
    documents_.push_back({document, now});
    text_bytes_ += document->text_bytes();
  }
  while (!documents_.empty()) {
    const bool is_crowded = text_bytes_ > kMaxKeptBytes && documents_.size() > 1;
    if (!is_crowded && now < documents_.front().since + kKeptUs) return;
    text_bytes_ -= documents_.front().document->text_bytes();
    documents_.pop_front();
  }
}

Documents RetiredDocuments::WithName(std::string_view name) const {
  Documents found;
  for (const Retired& retired : documents_) {
    if (retired.document->name == name) found.push_back(retired.document);
  }
  return found;
}

}  // namespace kvasir
