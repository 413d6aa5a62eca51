// Adjustments: what the server has left out of a chat request, or has shown to the model in a poorer
// form, in order to answer it. The metrics count them. A value.
#ifndef KVASIR_API_PROMPT_ADJUSTMENTS_H_
#define KVASIR_API_PROMPT_ADJUSTMENTS_H_

#include <array>
#include <bitset>
#include <cstddef>
#include <string_view>

namespace kvasir {

struct Adjustments {
  enum Kind : size_t {
    kBillingHeader,
    kUnreadablePart,
    kHostedTool,
    kSimplerSchemas,
    kTranscript,
    kStoredItem,
    kBegunOutsideFormat,
  };
  static constexpr std::array<std::string_view, 7> kNames = {
      "billing_header", "unreadable_part", "hosted_tool",         "simpler_schemas",
      "transcript",     "stored_item",     "begun_outside_format"};

  std::bitset<kNames.size()> made;
};

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_ADJUSTMENTS_H_
