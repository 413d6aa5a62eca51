#include "api/answers_tag.h"

#include <fmt/format.h>

#include <nlohmann/json.hpp>
#include <span>

#include "api/served_model.h"
#include "base/json.h"

namespace kvasir {
namespace {

std::string SamplingText(const SamplingOptions& s) {
  std::string text = fmt::format(
      "{} {} {} {} {} {} {} {} {} {} {} {} {} {} {} {} {}", s.temperature, s.top_k, s.top_p,
      s.min_p, s.top_n_sigma, s.typical_p, s.xtc_probability, s.xtc_threshold, s.repetition_penalty,
      s.presence_penalty, s.frequency_penalty, s.repeat_last_n, s.dry.multiplier, s.dry.base,
      s.dry.allowed_length, s.dry.last_n, DumpJson(s.dry.breakers));
  for (const auto& [id, bias] : s.logit_bias) text += fmt::format(" {}:{}", Index(id), bias);
  for (const TokenId id : s.suppressed) text += fmt::format(" {}", Index(id));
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
