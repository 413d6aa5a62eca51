#include "api/answers_tag.h"

#include <fmt/format.h>

#include <nlohmann/json.hpp>
#include <span>

#include "api/served_model.h"
#include "base/json.h"

namespace kvasir {
namespace {

// The bindings name every field, so a new one does not compile until it is decided on here. If it
// changes answers, append it to the text only when it is switched on. Leaving it out would let a
// resumed job mix results, and always writing it would change the tags of existing results.
std::string SamplingText(const SamplingOptions& sampling) {
  // `seed` and `choice` stay out. Without --seed, each start of a server draws another seed.
  const auto& [temperature, top_k, top_p, min_p, top_n_sigma, typical_p, xtc_probability,
               xtc_threshold, repetition_penalty, presence_penalty, frequency_penalty,
               repeat_last_n, dry, logit_bias, suppressed, seed, choice] = sampling;
  const auto& [dry_multiplier, dry_base, dry_allowed_length, dry_last_n, dry_breakers] = dry;
  std::string text =
      fmt::format("{} {} {} {} {} {} {} {} {} {} {} {} {} {} {} {} {}", temperature, top_k, top_p,
                  min_p, top_n_sigma, typical_p, xtc_probability, xtc_threshold, repetition_penalty,
                  presence_penalty, frequency_penalty, repeat_last_n, dry_multiplier, dry_base,
                  dry_allowed_length, dry_last_n, DumpJson(dry_breakers));
  for (const auto& [id, bias] : logit_bias) text += fmt::format(" {}:{}", Index(id), bias);
  for (const TokenId id : suppressed) text += fmt::format(" {}", Index(id));
  return text;
}

}  // namespace

std::string AnswersTag(const ServedModel& model) {
  std::string text =
      fmt::format("{}\n{}\n{} {}\n", ToHex(model.root("")), SamplingText(model.sampling),
                  model.max_tokens.value_or(0), model.sort_tools);
  if (!model.system.empty() || !model.stops.empty())
    text += DumpJson(Json::array({model.system, model.stops}));
  if (const Adapter* adapter = DefaultAdapter(model.adapters).adapter) {
    text += ToHex(adapter->digest) + adapter->text_digest;
    if (adapter->scale != 1.0f) text += fmt::format(" {}", adapter->scale);
  }
  if (const ImageSettings* images = model.text->images())
    text += ToHex(DigestOf(std::as_bytes(std::span(images->digest))));
  if (model.chat_template.has_value()) {
    const ChatDefaults& defaults = model.chat_template->defaults();
    text += fmt::format("\n{} {}\n{}", defaults.budget_tokens,
                        jinja::ToText(defaults.variables).bytes(), model.chat_template->source());
    // Without these options, the tag is that of release 0.3.0.
    if (defaults.preserve_reasoning) text += "\npreserves reasoning";
    if (const auto& date = defaults.date)
      text += fmt::format("\nday {} {}", date->tm_year, date->tm_yday);
    if (model.truncates) text += fmt::format("\ntruncates to {}", model.context_tokens);
  }
  text += jinja::ToText(model.examples).view();  // Nothing if there are none.
  return ToHex(DigestOf(std::as_bytes(std::span(text)))).substr(0, kProfileDigits);
}

}  // namespace kvasir
