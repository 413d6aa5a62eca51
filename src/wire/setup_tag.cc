#include "wire/setup_tag.h"

#include "base/status.h"
#include "kv/block_hash.h"

namespace kvasir {
namespace {

constexpr std::string_view kOpenTagStart = "open-";
constexpr std::string_view kKeyedTagStart = "keys-";
constexpr size_t kTagDigits = 16;

}  // namespace

std::string SetupTag(std::span<const std::string> model_names, bool checks_keys,
                     std::span<const std::string> prompts) {
  std::string names;
  for (const std::string& name : model_names) names += fmt::format("{}:{}", name.size(), name);
  for (const std::string& prompt : prompts) names += "\n" + prompt;
  return std::string(checks_keys ? kKeyedTagStart : kOpenTagStart) +
         ToHex(DigestOf(std::as_bytes(std::span(names)))).substr(0, kTagDigits);
}

std::string SetupTagIn(const HttpHeaders& headers) {
  const std::string* tag = headers.Find(kSetupField);
  return tag != nullptr ? *tag : std::string();
}

bool IsTagOfOpenServer(std::string_view tag) { return tag.starts_with(kOpenTagStart); }

}  // namespace kvasir
