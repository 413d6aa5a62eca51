#include "door/savings.h"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <functional>
#include <nlohmann/json.hpp>
#include <utility>
#include <vector>

#include "base/counted.h"
#include "io/terminal.h"

namespace kvasir {
namespace {

using NamedCount = std::pair<const char*, uint64_t Savings::*>;

constexpr std::array<NamedCount, 8> kSavingsMembers = {{
    {"requests", &Savings::requests},
    {"prompt_tokens", &Savings::prompt_tokens},
    {"cached_tokens", &Savings::cached_tokens},
    {"host_tokens", &Savings::host_tokens},
    {"disk_tokens", &Savings::disk_tokens},
    {"remote_tokens", &Savings::remote_tokens},
    {"generated_tokens", &Savings::generated_tokens},
    {"saved_ms", &Savings::saved_ms},
}};

constexpr std::array<NamedCount, 3> kStoreTiers = {{
    {"host memory", &Savings::host_tokens},
    {"disk", &Savings::disk_tokens},
    {"another machine", &Savings::remote_tokens},
}};

uint64_t CountMember(const Json& object, const char* name) {
  const auto member = object.find(name);
  return member != object.end() && member->is_number_unsigned() ? member->get<uint64_t>() : 0;
}

std::string DescribeStoreTiers(const Savings& savings) {
  std::string text;
  for (const auto& [tier, tokens] : kStoreTiers) {
    if (savings.*tokens > 0) text += fmt::format(", {} from {}", savings.*tokens, tier);
  }
  return text;
}

std::string DescribeSavedTime(uint64_t ms) {
  if (ms == 0) return "";
  if (ms < 1000) return fmt::format(", about {} ms saved", ms);
  const double seconds = static_cast<double>(ms) / 1000;
  return fmt::format(", about {} saved",
                     seconds < 10 ? fmt::format("{:.1f} s", seconds) : ShowSeconds(seconds));
}

Json RecentEntry(const EndedRequest& request) {
  Json entry = {{"id", request.id},
                {"ended_at_ms", request.ended_at_ms},
                {"model", request.model.substr(0, SavingsBook::kMaxTextBytes)},
                {"path", request.path},
                {"user_agent", request.user_agent.substr(0, SavingsBook::kMaxTextBytes)},
                {"status", request.status}};
  entry.update(SavingsJson(request.savings));
  entry.erase("requests");
  return entry;
}

}  // namespace

Savings& Savings::operator+=(const Savings& other) {
  for (const auto& [name, count] : kSavingsMembers) this->*count += other.*count;
  return *this;
}

Json SavingsJson(const Savings& savings) {
  Json object;
  for (const auto& [name, count] : kSavingsMembers) object[name] = savings.*count;
  return object;
}

Savings ReadSavings(const Json& object) {
  Savings savings;
  for (const auto& [name, count] : kSavingsMembers) savings.*count = CountMember(object, name);
  return savings;
}

std::string DescribeSavings(const Savings& total) {
  // Rounded down, because 100 % would mean that nothing was computed.
  return fmt::format("{} % of {} reused{}{}", 100 * total.cached_tokens / total.prompt_tokens,
                     Counted(total.prompt_tokens, "prompt token"), DescribeStoreTiers(total),
                     DescribeSavedTime(total.saved_ms));
}

std::string DescribeCacheHit(const Savings& savings) {
  const uint64_t cached = savings.cached_tokens;
  const uint64_t stored = savings.host_tokens + savings.disk_tokens + savings.remote_tokens;
  std::string tiers = DescribeStoreTiers(savings);
  if (stored < cached) tiers.insert(0, fmt::format(", {} from memory", cached - stored));
  tiers.erase(0, std::string_view(", ").size());
  return fmt::format("{} cached: {}{}", cached, tiers, DescribeSavedTime(savings.saved_ms));
}

std::string FormatEndedRequest(const EndedRequest& request) {
  Json message = RecentEntry(request);
  message["tenant"] = request.tenant;
  message["client"] = request.client;
  message["requests"] = request.savings.requests;
  return DumpJson(message);
}

EndedRequest ReadEndedRequest(std::string_view text) {
  const Json message = ReadJson(text);
  return {.tenant = static_cast<uint32_t>(CountMember(message, "tenant")),
          .client = TextMember(message, "client"),
          .id = TextMember(message, "id"),
          .ended_at_ms = CountMember(message, "ended_at_ms"),
          .model = TextMember(message, "model"),
          .path = TextMember(message, "path"),
          .user_agent = TextMember(message, "user_agent"),
          .status = static_cast<int>(CountMember(message, "status")),
          .savings = ReadSavings(message)};
}

void SavingsBook::Add(const EndedRequest& request) {
  std::string entry = DumpJson(RecentEntry(request));
  MutexLock lock(mutex_);
  Accounts& accounts = keys_[request.tenant];
  if (accounts.size() == kMaxClients && !accounts.contains(request.client)) {
    accounts.erase(std::ranges::min_element(
        accounts, {}, [](const auto& named) { return named.second.last_request; }));
    ++forgotten_count_;
  }
  Account& account = accounts[request.client];
  account.total += request.savings;
  account.last_request = ++request_count_;
  if (request.id.starts_with(kPageIdPrefix)) return;
  account.recent.push_front(std::move(entry));
  if (account.recent.size() > kMaxRecent) account.recent.pop_back();
}

void SavingsBook::Show(uint32_t tenant, const std::string& client, Json* list) const {
  Account account;
  {
    MutexLock lock(mutex_);
    const auto key = keys_.find(tenant);
    if (key != keys_.end() && key->second.contains(client)) account = key->second.at(client);
  }
  (*list)["total"] = SavingsJson(account.total);
  Json& recent = (*list)["recent"] = Json::array();
  for (const std::string& entry : account.recent) recent.push_back(ReadJson(entry));
}

void SavingsBook::AppendMetrics(std::string_view prefix, PrometheusText* out) const {
  MutexLock lock(mutex_);
  out->Counter(fmt::format("{}_forgotten_clients_total", prefix),
               "Clients of a router whose totals in /v1/requests made room for another client's",
               forgotten_count_);
}

void JoinSavings(const Json& list, const char* label, const std::string& name, Json* joined) {
  if (!list.contains("total") || !list.contains("recent")) return;
  Savings total = ReadSavings((*joined)["total"]);
  total += ReadSavings(list["total"]);
  (*joined)["total"] = SavingsJson(total);
  auto& recent = (*joined)["recent"].get_ref<Json::array_t&>();
  for (const Json& entry : list["recent"]) {
    if (entry.is_object()) recent.emplace_back(entry)[label] = name;
  }
  std::ranges::stable_sort(recent, std::greater(),
                           [](const Json& entry) { return CountMember(entry, "ended_at_ms"); });
  recent.resize(std::min(recent.size(), SavingsBook::kMaxRecent));
}

}  // namespace kvasir
