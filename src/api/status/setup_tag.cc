#include "api/status/setup_tag.h"

#include "kv/block_hash.h"

namespace kvasir {
namespace {

constexpr std::string_view kOpenTagStart = "open-";
constexpr std::string_view kKeyedTagStart = "keys-";
constexpr size_t kTagDigits = 16;

}  // namespace

std::string SetupTag(std::span<const std::string> model_names, bool checks_keys) {
  std::string names;
  for (const std::string& name : model_names) names += fmt::format("{}:{}", name.size(), name);
  return std::string(checks_keys ? kKeyedTagStart : kOpenTagStart) +
         ToHex(DigestOf(std::as_bytes(std::span(names)))).substr(0, kTagDigits);
}

bool IsTagOfOpenServer(std::string_view tag) { return tag.starts_with(kOpenTagStart); }

std::optional<ApiError> CheckSetup(const HttpRequest& request, std::string_view tag) {
  const std::string* expected = request.headers.Find(kSetupField);
  if (expected == nullptr || *expected == tag) return std::nullopt;
  ApiError error = BadField(
      "", "This server has other models or keys than the header {} says; ask GET /v1/models again",
      kSetupField);
  error.status = kMisdirectedRequest;
  error.code = "setup_changed";
  return error;
}

}  // namespace kvasir
