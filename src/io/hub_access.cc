#include "io/hub_access.h"

#include <algorithm>
#include <optional>

#include "base/strings.h"
#include "io/home_path.h"
#include "io/text_file.h"
#include "io/text_lines.h"

namespace kvasir {
namespace {

constexpr size_t kMaxTokenFileBytes = 4096;

bool MeansYes(const std::string& value) {
  const auto words = {"1", "on", "yes", "true"};
  return std::ranges::count(words, LowerCase(value)) > 0;
}

std::string Below(const std::string& folder, std::string_view name) {
  return folder.empty() ? "" : fmt::format("{}/{}", folder, name);
}

bool IsVisible(char c) { return c > ' ' && c < 0x7f; }

// A text of the hub that is safe to print.
std::string ShownHubText(std::string_view text) {
  std::string shown(text.substr(0, 200));
  std::replace_if(
      shown.begin(), shown.end(), [](char c) { return !IsVisible(c); }, ' ');
  return shown;
}

// The number behind `start` in an item such as `"api";r=0;t=55`.
std::optional<uint32_t> ParameterOfLimit(std::string_view limit, std::string_view start) {
  for (const std::string_view parameter : SplitList(limit, ';')) {
    const std::string_view text = WithoutBlanks(parameter);
    if (text.starts_with(start)) return ParseNumber<uint32_t>(text.substr(start.size()));
  }
  return std::nullopt;
}

StatusOr<std::string> FindHubToken(const std::string& home) {
  if (MeansYes(FirstVariable({"HF_HUB_DISABLE_IMPLICIT_TOKEN"}))) return "";
  std::string source = "HF_TOKEN";
  std::string text = FirstVariable({"HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"});
  if (text.empty()) {
    KV_ASSIGN_OR_RETURN(source, ExpandHome(FirstVariable({"HF_TOKEN_PATH"}, Below(home, "token"))));
    text = ReadCommentedText(source, kMaxTokenFileBytes).value_or("");
  }
  std::string token;
  for (const std::string_view line : TrimmedLines(text)) token += line;
  if (std::all_of(token.begin(), token.end(), IsVisible)) return token;
  return InvalidArgument("{}: this is not a token, which is one word such as hf_abc", source);
}

}  // namespace

StatusOr<HubAccess> HubAccess::FromEnvironment() {
  HubAccess access;
  access.endpoint = FirstVariable({"HF_ENDPOINT"}, access.endpoint);
  access.endpoint.erase(access.endpoint.find_last_not_of('/') + 1);
  const std::string usual = Below(UserFolder("XDG_CACHE_HOME", ".cache"), "huggingface");
  KV_ASSIGN_OR_RETURN(const std::string home, ExpandHome(FirstVariable({"HF_HOME"}, usual)));
  KV_ASSIGN_OR_RETURN(
      access.cache,
      ExpandHome(FirstVariable({"HF_HUB_CACHE", "HUGGINGFACE_HUB_CACHE"}, Below(home, "hub"))));
  KV_ASSIGN_OR_RETURN(access.token, FindHubToken(home));
  access.offline = MeansYes(FirstVariable({"HF_HUB_OFFLINE", "TRANSFORMERS_OFFLINE"}));
  return access;
}

StatusOr<Url> HubAccess::UrlOf(std::string_view path) const {
  if (SchemeOf(endpoint).empty()) {
    return InvalidArgument("HF_ENDPOINT: want a URL that begins with https:// or http://");
  }
  StatusOr<Url> url = ParseHttpUrl(fmt::format("{}{}", endpoint, path));
  if (!url.ok()) return WithPrefix(url.status(), "HF_ENDPOINT");
  return url;
}

Status HubAccess::Refusal(int64_t status, std::string_view code, std::string_view message) const {
  const auto denied = [](std::string_view text) {
    return MakeStatus(StatusCode::kPermissionDenied, text);
  };
  if (code == "RevisionNotFound") return NotFound("the repository has no such revision");
  if (code == "EntryNotFound") return NotFound("the repository has no such file");
  if (code == "GatedRepo") {
    return denied(token.empty()
                      ? "the model is gated; accept its terms on its page at the hub, "
                        "then set HF_TOKEN or run `hf auth login`"
                      : "the model is gated, and the owner of your token has no access; "
                        "accept its terms on its page at the hub, or renew an expired token");
  }
  if (status == 401 && message.starts_with("Invalid credentials")) {
    return denied("the hub rejects your token; correct HF_TOKEN, or run `hf auth login` again");
  }
  // The hub does not tell a private repository from one that does not exist.
  if (code == "RepoNotFound" || status == 401) {
    return NotFound("the hub has no such repository; check its name{}",
                    token.empty() ? ", and set HF_TOKEN if it is private"
                                  : ", and whether your token may read it");
  }
  const std::string shown = ShownHubText(message.empty() && status == 402 ? code : message);
  if (status == 402) {
    return denied(shown.empty() ? "a limit of your account at the hub is reached"
                                : "a limit of your account at the hub is reached: " + shown);
  }
  if (status != 403) return OkStatus();
  return denied(shown.empty() ? "access denied; the model may need HF_TOKEN, or a proxy forbids it"
                              : "access denied: " + shown);
}

uint32_t SecondsOfRateLimit(std::string_view header) {
  uint32_t seconds = 0;
  for (const std::string_view limit : SplitList(header)) {
    if (ParameterOfLimit(limit, "r=") != 0u) continue;
    seconds = std::max(seconds, ParameterOfLimit(limit, "t=").value_or(0));
  }
  return seconds;
}

}  // namespace kvasir
