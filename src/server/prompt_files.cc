#include "server/prompt_files.h"

#include <algorithm>
#include <filesystem>
#include <optional>
#include <string_view>
#include <utility>

#include "base/counted.h"
#include "base/strings.h"
#include "io/disk_calls.h"
#include "io/file_watch.h"
#include "io/hanging_files.h"
#include "io/log.h"
#include "io/text_file.h"
#include "library/document_files.h"
#include "library/folder_record.h"
#include "text/jinja/unicode.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// More than any context holds.
constexpr size_t kMaxPromptFileBytes = size_t{16} << 20;

// For a library without `file`. Stored KV begins with it, so a change makes every library prefill again.
constexpr const char* kLibraryInstruction =
    "Answer the user's questions from the following document. If it does not have the answer, say "
    "so.";

// Blanks, form feeds and characters without width say nothing to a model.
bool HasVisibleCharacter(std::string_view text) {
  for (size_t at = 0; at < text.size();) {
    const Utf8Char next = DecodeUtf8(text, at);
    if (next.code_point != ' ' && jinja::IsPrintable(next.code_point)) return true;
    at += next.length;
  }
  return false;
}

// Adds PATH:LINE for each file that is embedded as in `data:image/png;base64,iVBOR...`.
void FindPictures(std::string_view text, const std::string& path,
                  std::vector<std::string>* places) {
  constexpr std::string_view kMark = ";base64,";
  constexpr std::string_view kDigits =
      "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
  constexpr size_t kMinDigits = 64;  // A text may also merely speak of such addresses.
  int64_t line = 1;
  for (size_t at = text.find(kMark); at != std::string_view::npos; at = text.find(kMark)) {
    line += std::ranges::count(text.substr(0, at), '\n');
    text.remove_prefix(at + kMark.size());
    if (std::min(text.find_first_not_of(kDigits), text.size()) >= kMinDigits)
      places->push_back(fmt::format("{}:{}", path, line));
  }
}

std::string DescribePictures(std::vector<std::string> places) {
  constexpr size_t kMaxShownPlaces = 10;
  if (places.empty()) return "";
  const std::string count = Counted(places.size(), "picture");
  if (places.size() > kMaxShownPlaces) {
    places.resize(kMaxShownPlaces);
    places.emplace_back("...");
  }
  return fmt::format("{} in base64 ({})", count, JoinTexts(places, ", "));
}

StatusOr<std::string> ReadPromptFile(const std::string& path) {
  std::error_code ignored;
  // A pipe could not be read again, and may wait forever.
  if (path == "-" || std::filesystem::is_other(path, ignored))
    return InvalidArgument("{}: it must be a regular file", InputName(path));
  KV_ASSIGN_OR_RETURN(std::string text, ReadText(path, LineEnds::kUnify, kMaxPromptFileBytes));
  if (text.empty())
    return NotFound("{}: it is empty; fill it, or remove it from the section", path);
  if (!HasVisibleCharacter(text)) {
    return InvalidArgument(
        "{}: it is empty apart from blanks; fill it, or remove it from the section. A scanned PDF "
        "needs OCR first",
        path);
  }
  return text;
}

// A folder that hangs, or whose disk is unmounted, is left to the library's own scan.
Status CheckLibraryFolder(const NamedPrompt& prompt, DiskCalls& disk) {
  const auto list = [prompt] {
    const Status status =
        ListDocumentFiles(prompt.folder, ExcludedPaths(prompt.excluded_paths).Resolve()).status();
    return status.ok() || !FolderRecord(prompt.folder).CheckMounts().ok() ? OkStatus() : status;
  };
  return disk.Ask(list).value_or(OkStatus());
}

}  // namespace

Status AboutPrompt(const NamedPrompt& prompt, const Status& status) {
  if (prompt.source.starts_with("--")) return WithPrefix(status, prompt.source);
  return WithPrefix(status, fmt::format("{}: [prompt {}]", prompt.source, prompt.name));
}

StatusOr<PromptText> ReadPromptText(const std::vector<std::string>& files) {
  std::string joined;
  std::vector<std::string> pictures;
  for (const std::string& path : files) {
    KV_ASSIGN_OR_RETURN(const std::string text, ReadPromptFile(path));
    FindPictures(text, path, &pictures);
    if (!joined.empty() && !joined.ends_with('\n')) joined += '\n';
    joined += text;
  }
  return PromptText{std::move(joined), DescribePictures(std::move(pictures))};
}

Status ReadFirstTexts(std::span<NamedPrompt> prompts) {
  DiskCalls disk(FileWatch::kPatienceUs);
  for (NamedPrompt& prompt : prompts) {
    if (!prompt.folder.empty())
      KV_RETURN_IF_ERROR(AboutPrompt(prompt, CheckLibraryFolder(prompt, disk)));
    if (prompt.files.empty()) {
      prompt.SetText({kLibraryInstruction});
      continue;
    }
    const bool was_stalled = disk.is_stalled();
    const std::optional<StatusOr<PromptText>> text =
        disk.Ask([files = prompt.files] { return ReadPromptText(files); });
    if (!text.has_value()) {
      prompt.state = NamedPrompt::State::kFailed;
      prompt.problem = was_stalled ? "its files have not been read yet" : FilesHang(prompt.files);
      LogLine(fmt::format("warning: the prompt {} gets 503 until it is read: {}", prompt.name,
                          prompt.problem));
    } else if (text->ok()) {
      prompt.SetText(**text);
      WarnOfPictures(prompt);
    } else if (text->status().code() == StatusCode::kNotFound) {
      return AboutPrompt(
          prompt, NotFound("{}. A relative path begins at the configuration file's folder; for a "
                           "file elsewhere, write its whole path",
                           MessageOf(text->status())));
    } else {
      return AboutPrompt(prompt, text->status());
    }
  }
  return OkStatus();
}

void WarnOfPictures(const NamedPrompt& prompt) {
  if (prompt.pictures.empty()) return;
  LogLine(fmt::format(
      "warning: the prompt {} has {}, which the model reads as thousands of letters; export the "
      "text without pictures",
      prompt.name, prompt.pictures));
}

Status CheckPromptGroup(const NamedPrompt& prompt, std::span<const KeyEntry> keys) {
  const auto knows_group = [&prompt](const KeyEntry& key) {
    return key.key_group == prompt.key_group || key.role == KeyRole::kRouter;
  };
  if (prompt.key_group.empty() || keys.empty() || std::ranges::any_of(keys, knows_group))
    return OkStatus();
  return InvalidArgument(
      "no key has cache={}; add that to the members' lines in the key file, or correct the name",
      prompt.key_group);
}

void WarnOfEmptyGroups(std::span<const NamedPrompt> prompts, std::span<const KeyEntry> keys) {
  for (const NamedPrompt& prompt : prompts) {
    const Status status = AboutPrompt(prompt, CheckPromptGroup(prompt, keys));
    if (!status.ok())
      LogLine(fmt::format("warning: the next start will fail: {}", MessageOf(status)));
  }
}

Status CheckPromptNameIsFree(const NamedPrompt& prompt, std::span<const std::string> model_names) {
  for (const std::string& name : model_names) {
    if (prompt.IsCalled(name)) return TakenPromptName();
    if (prompt.PathIn(name).has_value())
      return InvalidArgument(
          "the model {} would be taken for one of its documents; give the library another name",
          name);
  }
  return OkStatus();
}

Status TakenPromptName() {
  return InvalidArgument("a model or an adapter has this name; give the prompt another");
}

}  // namespace kvasir
