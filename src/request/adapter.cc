#include "request/adapter.h"

#include <fmt/format.h>

#include <algorithm>
#include <bit>

namespace kvasir {

std::string Adapter::Tag() const {
  std::string text = ToHex(digest);
  for (const TokenId token : invocation) text += fmt::format(" {}", Index(token));
  return ToHex(DigestOfText(text + text_digest)).substr(0, 16);
}

PromptAdapter AdapterChoice::From(uint32_t start) const {
  const std::string text =
      fmt::format("{} {:08x} {}", ToHex(adapter->digest), std::bit_cast<uint32_t>(scale), start);
  return {adapter->id, scale, start, DigestOfText(text)};
}

std::optional<PromptAdapter> AdapterChoice::For(std::span<const TokenId> prompt) const {
  if (adapter == nullptr) return std::nullopt;
  if (is_plain()) return From(0);
  const auto last = std::find_end(prompt.begin(), prompt.end(), adapter->invocation.begin(),
                                  adapter->invocation.end());
  if (last == prompt.end()) return std::nullopt;
  return From(static_cast<uint32_t>(last - prompt.begin()));
}

Invocations AdapterChoice::InvocationsIn(std::span<const TokenId> prompt) const {
  Invocations found;
  if (!is_activated()) return found;
  const std::span<const TokenId> wanted = adapter->invocation;
  size_t last = prompt.size();
  for (size_t at = 0; at + wanted.size() <= prompt.size(); ++at) {
    if (!std::ranges::equal(prompt.subspan(at, wanted.size()), wanted)) continue;
    ++found.count;
    last = at;
  }
  found.tail = DigestOf(std::as_bytes(prompt.subspan(last)));
  return found;
}

AdapterChoice DefaultAdapter(std::span<const Adapter> adapters) {
  const auto found = std::ranges::find_if(adapters, &Adapter::is_default);
  return found == adapters.end() ? AdapterChoice() : AdapterChoice{&*found, found->scale};
}

}  // namespace kvasir
