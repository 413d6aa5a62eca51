#include "door/key_counts.h"

#include "base/status.h"

namespace kvasir {

void KeyCounts::Add(const std::string& name, int status, const TokenCounts& tokens) {
  if (name.empty()) return;
  MutexLock lock(mutex_);
  const std::string key = name.substr(0, name.find('/'));
  const bool is_new_client = name != key && !totals_.contains(name);
  if (is_new_client) ++client_counts_[key];
  Totals& totals = totals_[is_new_client && client_counts_[key] > kMaxClients ? key : name];
  ++totals.requests;
  totals.refused += status == 429 ? 1 : 0;
  totals.prompt_tokens += tokens.prompt;
  totals.cached_tokens += tokens.cached;
  totals.generated_tokens += tokens.generated;
}

void KeyCounts::AppendTo(std::string_view prefix, std::span<const std::string> listed,
                         const std::optional<std::string>& only, PrometheusText* out) const {
  struct Row {
    const char* name;
    const char* help;
    uint64_t Totals::*number;
  };
  const auto is_shown = [&only](const std::string& name) {
    return !only.has_value() || name == *only || name.starts_with(*only + "/");
  };
  std::map<std::string, Totals> shown;
  for (const std::string& name : listed) {
    if (is_shown(name)) shown[name] = {};
  }
  MutexLock lock(mutex_);
  for (const auto& [name, totals] : totals_) {
    if (is_shown(name)) shown[name] = totals;
  }
  for (const Row& row : {
           Row{"requests", "Requests with the key", &Totals::requests},
           Row{"refused", "Requests with the key that got 429", &Totals::refused},
           Row{"prompt_tokens", "Prompt tokens of the key's requests", &Totals::prompt_tokens},
           Row{"cached_tokens", "Prompt tokens of the key's requests that hit the prefix cache",
               &Totals::cached_tokens},
           Row{"generated_tokens", "Tokens generated for the key", &Totals::generated_tokens},
       }) {
    out->Begin(fmt::format("{}_{}_total", prefix, row.name), MetricType::kCounter, row.help);
    for (const auto& [name, totals] : shown) out->Sample(totals.*row.number, {{"key", name}});
  }
}

}  // namespace kvasir
