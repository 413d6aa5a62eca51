#include "hub/repo_name.h"

#include <algorithm>
#include <cctype>
#include <filesystem>

#include "base/strings.h"
#include "io/mapped_parts.h"
#include "io/url.h"

namespace kvasir {
namespace {

constexpr size_t kMaxRepoWord = 96;  // The hub's own limit.
constexpr size_t kMaxRepoPath = 1024;

// An owner, a repository or a type. "--" separates the first two in the names of cache folders.
bool IsRepoWord(std::string_view word) {
  const auto is_good = [](unsigned char c) {
    return std::isalnum(c) != 0 || c == '.' || c == '_' || c == '-';
  };
  return !word.empty() && word.size() <= kMaxRepoWord && word[0] != '.' && word[0] != '-' &&
         word.find("--") == std::string_view::npos &&
         std::all_of(word.begin(), word.end(), is_good);
}

bool LooksLikeFile(std::string_view name) {
  const std::string ending = UpperCase(std::filesystem::path(name).extension().string());
  const auto endings = {".GGUF", ".SAFETENSORS", ".BIN", ".JSON", ".PART", ".TXT"};
  return std::find(endings.begin(), endings.end(), ending) != endings.end();
}

// Whether a word of a file name begins like Q4_K_M, IQ3_S, BF16 or MXFP4.
bool BeginsLikeType(std::string_view word) {
  const auto starts = {"Q", "IQ", "TQ", "F", "FP", "BF", "MXFP", "NVFP"};
  return std::any_of(starts.begin(), starts.end(), [word](std::string_view start) {
    return word.starts_with(start) && word.size() > start.size() &&
           std::isdigit(static_cast<unsigned char>(word[start.size()])) != 0;
  });
}

}  // namespace

std::optional<RepoName> ParseRepoName(std::string_view text, bool needs_owner) {
  const bool is_marked = text.starts_with("hf:");
  if (is_marked) text.remove_prefix(text.starts_with("hf://") ? 5 : 3);
  RepoName name;
  if (const size_t colon = text.find(':'); colon != std::string_view::npos) {
    name.type = UpperCase(text.substr(colon + 1));
    if (!IsRepoWord(name.type)) return {};
    text = text.substr(0, colon);
  }
  if (EndOfRepository(text) != text.size()) return {};
  if (const size_t at = text.find('@'); at != std::string_view::npos) {
    name.revision = PercentDecoded(text.substr(at + 1));
    if (!IsPlainRepoPath(name.revision)) return {};
    text = text.substr(0, at);
  }
  const size_t slash = text.find('/');
  if ((needs_owner && slash == std::string_view::npos) || (!is_marked && LooksLikeFile(text)))
    return {};
  if (!IsRepoWord(text.substr(0, slash)) || !IsRepoWord(text.substr(slash + 1))) return {};
  name.repo = text;
  return name;
}

bool IsPlainRepoPath(std::string_view path) {
  const auto is_bad = [](unsigned char c) {
    return c < ' ' || c == 0x7f || c == '\\' || c == '?' || c == '#' || c == '%';
  };
  if (path.size() > kMaxRepoPath || std::any_of(path.begin(), path.end(), is_bad)) return false;
  const std::string framed = "/" + std::string(path) + "/";
  return framed.find("//") == std::string::npos && framed.find("/.") == std::string::npos;
}

std::string TypeInFileName(std::string_view path) {
  const std::string file = std::filesystem::path(path).filename();
  const std::optional<PartName> part = ReadPartName(file);
  std::string stem = UpperCase(part ? part->stem : file.substr(0, file.rfind('.')));
  for (size_t at = stem.size(); at-- > 0;) {
    const bool begins_word =
        at == 0 || std::string_view("-._").find(stem[at - 1]) != std::string::npos;
    if (!begins_word || !BeginsLikeType(std::string_view(stem).substr(at))) continue;
    return stem.substr(stem.substr(0, at).ends_with("-UD-") ? at - 3 : at);
  }
  return stem;
}

}  // namespace kvasir
