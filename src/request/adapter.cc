#include "request/adapter.h"

#include <fmt/format.h>

#include <algorithm>
#include <bit>

namespace kvasir {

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

AdapterChoice DefaultAdapter(std::span<const Adapter> adapters) {
  const auto found = std::ranges::find_if(adapters, &Adapter::is_default);
  return {found == adapters.end() ? nullptr : &*found};
}

}  // namespace kvasir
