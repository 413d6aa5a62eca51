#include "api/cache/kept_prompt.h"

#include <algorithm>
#include <map>
#include <utility>

#include "api/cache/owned_roots.h"
#include "api/prompt/document_choice.h"
#include "api/prompt/named_start.h"
#include "base/control_characters.h"
#include "base/counted.h"
#include "io/log.h"

namespace kvasir {
namespace {

constexpr TimeUs kLogProgressUs = 60'000'000;

bool MayPrefill(const LibraryView& view) {
  return view.phase == LibraryView::Phase::kOpen && !view.awaits_listing;
}

}  // namespace

PromptStatus::State KeptText::state() const {
  if (phase == Phase::kReady || phase == Phase::kUnsaved) return PromptStatus::State::kReady;
  return phase == Phase::kOnDemand ? PromptStatus::State::kOnDemand : PromptStatus::State::kPrefill;
}

bool KeptPrompt::Follow() {
  const NamedPrompts::Prompt earlier =
      std::exchange(prompt_, service_.prompts().Find(status_.name));
  const bool has_new_text =
      earlier == nullptr || (earlier != prompt_ && earlier->text != prompt_->text);
  const std::tm earlier_day = std::exchange(today_, service_.LocalTime());
  const bool has_new_day = earlier_day.tm_yday != today_.tm_yday;
  const bool is_cleared = !generation_.is_noted() || generation_.has_ended();
  if (is_cleared) generation_ = NoteUseOfPrompt(service_, model_, status_.name);
  if (!is_library()) {
    if (is_cleared) texts_.clear();
    if (has_new_text || has_new_day || is_cleared) TakeText(has_new_text);
    return has_new_text || has_new_day || is_cleared;
  }
  const std::shared_ptr<const LibraryView> view = library_->view();
  const bool has_changed = std::exchange(view_, view) != view || has_new_text || is_cleared;
  if (has_changed) TakeDocuments(/*keeps_old=*/!has_new_text && !is_cleared);
  return has_changed;
}

bool KeptPrompt::Outdates(const KeptText& text) const {
  const NamedPrompts::Prompt prompt = service_.prompts().Find(status_.name);
  if (generation_.has_ended() || (prompt != prompt_ && prompt->text != prompt_->text)) return true;
  if (!text.part.has_value()) return false;
  const std::shared_ptr<const LibraryView> view = library_->view();
  const std::shared_ptr<const LibraryFile> file = view->Find(text.part->document->name);
  // A file that is only touched keeps its document, so that prefill goes on until this is known.
  return file == nullptr || file->document != text.part->document;
}

// A new day or an edit at the text's end may leave the blocks as they are.
void KeptPrompt::TakeText(bool is_new) {
  KeptText text = {std::nullopt, CountTextTokens(model_.text->tokenizer(), prompt_->text)};
  MakeStart(text);
  if (!texts_.empty() && texts_.front().start != nullptr) {
    const KeptText& old = texts_.front();
    if (text.start != nullptr && text.start->names == old.start->names) {
      text.phase = old.phase;
      text.is_pinned = old.is_pinned;
    } else {
      cache_.Unpin(old.start);
    }
  }
  texts_ = {text};
  if (!is_new || text.phase == KeptText::Phase::kOnDemand) return;
  if (const std::optional<size_t> line = LineThatTemplateChanges(model_, prompt_->text, today_)) {
    LogLine(fmt::format(
        "warning: the chat template changes line {} of the prompt {}, so the model reads another "
        "text; POST /apply-template shows it. Reword that line, or give another template",
        *line, status_.name));
  }
}

void KeptPrompt::TakeDocuments(bool keeps_old) {
  auto old = std::exchange(paused_, {});
  while (!texts_.empty()) {
    std::list<KeptText>& parts = old[texts_.front().part.value().document];
    parts.splice(parts.end(), texts_, texts_.begin());
  }
  if (!keeps_old) old.clear();
  if (prompt_->state == NamedPrompt::State::kFailed) return;
  for (const std::shared_ptr<const LibraryFile>& file : view_->files) {
    if (!file->wins_questions()) continue;
    const std::shared_ptr<const Document>& document = file->document;
    std::list<KeptText>& parts = old[document];
    if (!file->answers() || !MayPrefill(*view_)) {
      paused_[document] = std::move(parts);
      continue;
    }
    while (parts.size() < document->parts.size()) {
      const auto number = static_cast<uint32_t>(parts.size());
      parts.push_back({ChosenPart{document, number}, document->parts[number].tokens});
    }
    texts_.splice(texts_.end(), parts);
  }
}

void KeptPrompt::MakeStart(KeptText& text) const {
  if (prompt_->state == NamedPrompt::State::kFailed) {
    text.phase = KeptText::Phase::kOnDemand;
    return;
  }
  StatusOr<Prompt> start =
      text.part.has_value()
          ? StartOfNamedPrompt(model_, TextOfPart(model_, prompt_->text, *text.part), today_,
                               /*pictures=*/{}, DateTextOfLibraries(model_))
          : StartOfNamedPrompt(model_, prompt_->text, today_, prompt_->pictures);
  if (!start.ok()) {
    text.phase = KeptText::Phase::kOnDemand;
    LogLine(fmt::format(
        "warning: the prompt {}{} is not prefilled: {}", status_.name,
        text.part.has_value() ? "/" + WithEscapedControls(text.part->document->name) : "",
        MessageOf(start.status())));
  } else if (start->tokens.empty()) {
    text.phase = KeptText::Phase::kReady;
  } else {
    text.start = std::make_shared<const StartBlocks>(model_.root(SaltOfPrompt(status_.name)),
                                                     *std::move(start), model_.block_tokens);
  }
}

// Also gives the library its documents' states. Returns the tokens that wait for their prefill.
uint64_t KeptPrompt::CountDocuments(PromptStatus* status) const {
  using enum PromptStatus::State;
  ServedLibrary::States states;
  uint64_t waiting_tokens = 0;
  for (const KeptText& text : texts_) {
    status->tokens += text.tokens;
    if (text.state() == kPrefill) waiting_tokens += text.tokens;
    const std::string& name = text.part.has_value() ? text.part->document->name : status_.name;
    PromptStatus::State& state = states.try_emplace(states.end(), name, kReady)->second;
    if (state != kPrefill && text.state() != kReady) state = text.state();
  }
  for (const auto& [name, state] : states) ++status->document_counts[Index(state)];
  if (!is_library()) return waiting_tokens;
  library_->SetStates(std::move(states));
  status->document_counts[Index(kPrefill)] +=
      static_cast<uint32_t>(view_->Count(FileState::kNew) + view_->Count(FileState::kChanged));
  return waiting_tokens;
}

void KeptPrompt::Report(double us_per_token, TimeUs now) {
  using enum PromptStatus::State;
  PromptStatus status = {status_.name, prompt_->Tag()};
  status.troubles = status_.troubles;
  const uint64_t waiting_tokens = CountDocuments(&status);
  status.seconds_left =
      static_cast<uint32_t>(static_cast<double>(waiting_tokens) * us_per_token / 1e6);
  status.state = status.CountOf(kPrefill) > 0    ? kPrefill
                 : status.CountOf(kOnDemand) > 0 ? kOnDemand
                                                 : kReady;
  if (is_library()) {
    status.skipped_count = static_cast<uint32_t>(view_->Count(FileState::kSkipped));
    status.problem = view_->problem;
    if (!MayPrefill(*view_))
      status.state = view_->phase == LibraryView::Phase::kFailed ? kOnDemand : kPrefill;
  } else {
    status.is_pinned = texts_.front().is_pinned;
  }
  if (status == status_) return;
  LogStatus(status, now);
  status_ = status;
  service_.SetPromptStatus(std::move(status));
}

void KeptPrompt::ReportTroubles() {
  if (!is_library()) return;
  const std::vector<std::string> earlier = std::exchange(status_.troubles, library_->Troubles());
  if (status_.troubles == earlier) return;
  for (const std::string& trouble : status_.troubles) {
    if (std::ranges::count(earlier, trouble) == 0)
      LogLine(fmt::format("warning: the library {} {}", status_.name, trouble));
  }
  service_.SetPromptStatus(status_);
}

void KeptPrompt::LogStatus(const PromptStatus& status, TimeUs now) {
  using enum PromptStatus::State;
  const bool is_new = status.state != status_.state || status.tag != status_.tag;
  if (!is_library()) {
    if (!is_new || status.state != kReady) return;
    return LogLine(fmt::format("the prompt {} is ready: {}{}", status.name,
                               Counted(status.tokens, "token"),
                               status.is_pinned ? ", pinned" : ""));
  }
  const auto is_unchecked = [](const KeptText& text) {
    return text.phase == KeptText::Phase::kUnchecked;
  };
  if (!MayPrefill(*view_) || std::ranges::any_of(texts_, is_unchecked)) return;
  // The time left is known after the first document.
  const bool learns_time = status_.seconds_left == 0 && status.seconds_left > 0;
  if (status.state == kPrefill && !learns_time && logged_at_ != 0 &&
      now < logged_at_ + kLogProgressUs)
    return;
  logged_at_ = now;
  LogLine(fmt::format("the library {} has {}", status.name, DescribeDocuments(status)));
}

}  // namespace kvasir
