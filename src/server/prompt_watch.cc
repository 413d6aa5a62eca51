#include "server/prompt_watch.h"

#include <string>
#include <utility>

#include "io/hanging_files.h"
#include "io/log.h"
#include "server/prompt_files.h"

namespace kvasir {
namespace {

// An editor may remove or empty a file before it writes, and may pause in the middle of a character.
constexpr TimeUs kPromptAbsenceUs = 5'000'000;
constexpr TimeUs kPromptDamageUs = 1'000'000;

}  // namespace

PromptWatch::PromptWatch(FileWatch& files, NamedPrompts& prompts, Check check)
    : prompts_(prompts), check_(std::move(check)) {
  for (const NamedPrompts::Prompt& prompt : prompts.all()) {
    if (prompt->files.empty()) continue;  // A library with the built-in instruction.
    Watched& watched = watched_.emplace_back();
    watched.prompt = prompt;
    const auto read = [this, &watched, paths = prompt->files]() -> StatusOr<FileWatch::Take> {
      KV_ASSIGN_OR_RETURN(const PromptText text, ReadPromptText(paths));
      return FileWatch::Take([this, &watched, text] { return TakeText(watched, text); });
    };
    // A child has its parent's text, which may be a moment behind the files.
    watched.files = &files.Add({.what = "the texts of the prompt " + prompt->name,
                                .paths = prompt->files,
                                .read = read,
                                .is_unread = true,
                                .if_wrong = "cannot be used"});
  }
}

Status PromptWatch::TakeText(Watched& watched, const PromptText& text) {
  if (text.text == watched.prompt->text) return OkStatus();
  NamedPrompt prompt = *watched.prompt;
  prompt.SetText(text);
  KV_RETURN_IF_ERROR(check_(prompt));
  WarnOfPictures(prompt);
  watched.prompt = prompts_.Replace(std::move(prompt));
  return OkStatus();
}

void PromptWatch::Poll(TimeUs now) {
  for (Watched& watched : watched_) Follow(watched, now);
}

void PromptWatch::Follow(Watched& watched, TimeUs now) {
  using enum NamedPrompt::State;
  const Status& fault = watched.files->fault;
  if (fault.code() != watched.fault) {
    watched.fault = fault.code();
    watched.fault_since = now;
  }
  const TimeUs patience_us =
      fault.code() == StatusCode::kNotFound ? kPromptAbsenceUs : kPromptDamageUs;
  const bool has_failed = watched.prompt->state == kFailed;
  if (!fault.ok() && (has_failed || now - watched.fault_since >= patience_us)) {
    SetState(watched, kFailed, std::string(MessageOf(fault)));
  } else if (watched.files->hangs) {
    SetState(watched, has_failed ? kFailed : kHanging, FilesHang(watched.prompt->files));
  } else if (!has_failed) {
    SetState(watched, kCurrent, "");
  }
}

void PromptWatch::SetState(Watched& watched, NamedPrompt::State state, const std::string& problem) {
  if (state == watched.prompt->state && problem == watched.prompt->problem) return;
  NamedPrompt prompt = *watched.prompt;
  const bool fails = state == NamedPrompt::State::kFailed && prompt.state != state;
  if (fails) prompt.SetText({});
  prompt.state = state;
  prompt.problem = problem;
  watched.prompt = prompts_.Replace(std::move(prompt));
  if (!fails) return;
  LogLine(fmt::format("warning: the prompt {} gets 503 until this is fixed: {}",
                      watched.prompt->name, problem));
}

}  // namespace kvasir
