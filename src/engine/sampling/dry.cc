#include "engine/sampling/dry.h"

#include <algorithm>
#include <string_view>
#include <utility>

#include "text/tokenizer/tokenizer.h"

namespace kvasir {
namespace {

// A penalty stays finite, so that a grammar can still get the only tokens that it allows.
constexpr double kMaxDryPenalty = 1e30;

// How many tokens follow the last one in which a breaker ends.
size_t TokensAfterBreaker(const DryOptions& options, const Tokenizer& tokenizer,
                          std::span<const TokenId> tokens, std::string& text) {
  text.clear();
  for (const TokenId token : tokens) text += tokenizer.TokenBytes(token);
  size_t bytes_after = text.size();
  for (const std::string& breaker : options.breakers) {
    const size_t at = text.rfind(breaker);
    if (at != text.npos) bytes_after = std::min(bytes_after, text.size() - at - breaker.size());
  }
  size_t count = 0;
  for (; count < tokens.size(); ++count) {
    const size_t bytes = tokenizer.TokenBytes(tokens[tokens.size() - 1 - count]).size();
    if (bytes > bytes_after) break;
    bytes_after -= bytes;
  }
  return count;
}

// lengths[k] becomes the number of last tokens that also stand k places earlier. This is Gusfield's
// Z algorithm, run backwards: a loop would take quadratic time if each place were compared anew.
void FindRepeats(std::span<const TokenId> tokens, std::vector<uint32_t>& lengths) {
  const size_t count = tokens.size();
  const auto back = [&](size_t places) { return tokens[count - 1 - places]; };
  lengths.resize(count);
  size_t begin = 0;  // The repeat that reaches back farthest covers the places [begin, end).
  size_t end = 0;
  for (size_t k = 1; k < count; ++k) {
    size_t length = k < end ? std::min<size_t>(lengths[k - begin], end - k) : 0;
    while (k + length < count && back(length) == back(k + length)) ++length;
    lengths[k] = static_cast<uint32_t>(length);
    if (k + length <= end) continue;
    begin = k;
    end = k + length;
  }
}

// The C library's pow differs between CPUs in the last bit.
float DryPenalty(const DryOptions& options, uint32_t length) {
  double penalty = options.multiplier;
  for (uint32_t i = options.allowed_length; i < length && penalty < kMaxDryPenalty; ++i) {
    penalty *= double{options.base};
  }
  return static_cast<float>(std::min(penalty, kMaxDryPenalty));
}

}  // namespace

void ApplyDry(const DryOptions& options, const Tokenizer& tokenizer,
              std::span<const TokenId> recent, std::span<uint32_t> by_token, DryScratch& scratch,
              AdjustedRow& logits) {
  const uint32_t shortest = std::max(options.allowed_length, 1u);
  const auto longest = static_cast<uint32_t>(TokensAfterBreaker(
      options, tokenizer, recent.last(std::min<size_t>(recent.size(), kMaxDryLength)),
      scratch.text));
  if (longest < shortest) return;
  FindRepeats(recent, scratch.lengths);
  const auto for_each_repeat = [&](const auto& visit) {
    for (size_t k = 1; k < recent.size(); ++k) {
      if (scratch.lengths[k] < shortest) continue;
      const TokenId next = recent[recent.size() - k];
      visit(next, std::min(scratch.lengths[k], longest), by_token[Index(next)]);
    }
  };
  for_each_repeat([](TokenId, uint32_t, uint32_t& most) { most = 0; });
  for_each_repeat([](TokenId, uint32_t length, uint32_t& most) { most = std::max(most, length); });
  for_each_repeat([&](TokenId next, uint32_t, uint32_t& most) {
    const uint32_t length = std::exchange(most, 0);  // Each token once.
    if (length == 0) return;
    const std::string_view bytes = tokenizer.TokenBytes(next);
    const auto inside = [bytes](const std::string& text) { return bytes.find(text) != bytes.npos; };
    if (std::ranges::any_of(options.breakers, inside)) return;
    logits.Change(next) -= DryPenalty(options, length);
  });
}

}  // namespace kvasir
