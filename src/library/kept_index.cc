#include "library/kept_index.h"

#include <algorithm>
#include <optional>
#include <utility>

namespace kvasir {

KeptIndex::KeptIndex(TextCache kept, const std::string& edition)
    : kept_(std::move(kept)), name_of_cuts_(kept_.NameOfText("cuts", edition)) {}

KnownCuts KeptIndex::FindCuts() const { return KnownCuts(kept_.Find(name_of_cuts_).value_or("")); }

std::string KeptIndex::NameOfCopy() const {
  std::string contents = name_of_cuts_ + "words, name";  // A copy with other columns is not used.
  for (const std::shared_ptr<const Document>& document : documents_)
    contents += document->name + '\0' + document->text_digest + '\0';
  return kept_.NameOfText("passages", contents);
}

Status KeptIndex::Update(Documents documents, const std::atomic<bool>& stops, TimeUs now) {
  if (index_ != nullptr && documents == documents_) return OkStatus();
  documents_ = std::move(documents);
  if (index_ == nullptr) {
    const std::string name = NameOfCopy();
    const std::optional<std::string> copy = kept_.Find(name);
    KV_ASSIGN_OR_RETURN(
        index_, copy.has_value() ? DocumentIndex::Open(*copy, documents_) : DocumentIndex::Open());
    if (copy.has_value()) {
      saved_name_ = name;
      was_ever_saved_ = true;
      return OkStatus();
    }
  }
  kept_.EraseText(std::exchange(saved_name_, ""));
  changed_at_ = now;
  const Status status = index_->Update(documents_, stops);
  if (!status.ok()) index_ = nullptr;
  return status;
}

bool KeptIndex::IsSaveDue(TimeUs now, uint64_t text_bytes) const {
  // Ten minutes for 100 MB. Saving then takes well below a hundredth of the time.
  constexpr TimeUs kQuietUsPerByte = 6, kMinQuietUs = 1'000'000;
  const TimeUs quiet_us = std::max(kMinQuietUs, kQuietUsPerByte * static_cast<TimeUs>(text_bytes));
  return is_unsaved() && (!was_ever_saved_ || now >= changed_at_ + quiet_us);
}

// A copy that cannot be written only costs time at the next start, so it is not tried again.
void KeptIndex::Save() {
  if (!is_unsaved()) return;
  saved_name_ = NameOfCopy();
  was_ever_saved_ = true;
  if (!kept_.keeps_texts()) return;
  kept_.Keep(name_of_cuts_, KnownCuts::Write(documents_));
  index_->Save([this](std::string_view bytes) { kept_.Keep(saved_name_, bytes); }).IgnoreError();
}

}  // namespace kvasir
