#include "store/node_paces.h"

#include <algorithm>
#include <cmath>

#include "base/check.h"

namespace kvasir {
namespace {

// A node is busy or slow if a load takes kLagFactor times as long as elsewhere, and this much more.
// The slack for a slow node covers one retransmission of TCP.
constexpr double kLagFactor = 4, kBusySlackUs = 5'000, kSlowSlackUs = 250'000;
// After this time, a busy node that gets no loads is tried again.
constexpr TimeUs kRecentPaceUs = 1'000'000;
constexpr TimeUs kKeptPaceUs = 60'000'000;

}  // namespace

void NodePaces::Begin(NodeId id, uint64_t ticket, uint64_t bytes, TimeUs now) {
  Node& node = nodes_.at(id);
  if (node.in_flight.empty()) node.working_since = now;
  node.in_flight_bytes += bytes;
  node.in_flight.push_back({ticket, bytes, node.in_flight_bytes, now});
}

TimeUs NodePaces::End(NodeId id, const Ended& ended) {
  Node& node = nodes_.at(id);
  const auto entry = std::ranges::find(node.in_flight, ended.ticket, &LoadInFlight::ticket);
  KV_CHECK(entry != node.in_flight.end());
  const LoadInFlight load = *entry;
  node.in_flight.erase(entry);
  node.in_flight_bytes -= load.bytes;
  node.working_since = std::max(node.working_since, load.asked_at);
  const bool is_whole = ended.loaded_bytes == load.bytes;
  // A load with missing blocks returns at once, and says nothing about the speed.
  if (is_whole || ended.was_cut) {
    if (is_whole && node.lagged_bytes > 0 && KeptUp(node, load, ended.at)) node.lagged_bytes = 0;
    MarkIfLagging(node, load.bytes, ended.at);
    Measure(node, ended);
  }
  const TimeUs worked_us = std::max<TimeUs>(0, ended.at - node.working_since);
  node.working_since += worked_us;
  return worked_us;
}

void NodePaces::Measure(Node& node, const Ended& ended) {
  const bool goes_on = node.mean_us > 0 && node.working_since < node.measured_at + kRecentPaceUs;
  const auto average = [goes_on](double* mean, double value) {
    *mean = std::max(1.0, goes_on ? (*mean + value) / 2 : value);
  };
  average(&node.mean_us, static_cast<double>(ended.at - node.working_since));
  average(&node.mean_bytes, static_cast<double>(ended.loaded_bytes));
  node.measured_at = ended.at;
  if (ended.in_whole_run) node.compared_until = ended.at + kRecentPaceUs;
}

// The median of the nodes that have worked at the same time, because a congested link of this server
// slows them too. Only without such nodes do earlier measurements count.
std::optional<double> NodePaces::UsPerByteOfOthers(const Node& node, TimeUs now) const {
  std::vector<double> concurrent, earlier;
  bool has_company = false;
  for (const auto& [id, other] : nodes_) {
    if (&other == &node || other.lagged_bytes > 0) continue;
    const bool is_concurrent = !other.in_flight.empty() || other.measured_at > node.working_since;
    has_company |= is_concurrent;
    if (other.mean_us == 0 || now >= other.measured_at + kKeptPaceUs) continue;
    double pace = other.mean_us / other.mean_bytes;
    if (!other.in_flight.empty()) {
      pace = std::max(pace, static_cast<double>(now - other.working_since) /
                                static_cast<double>(other.in_flight.front().bytes));
    }
    (is_concurrent ? concurrent : earlier).push_back(pace);
  }
  std::vector<double>& paces = has_company ? concurrent : earlier;
  if (paces.empty()) return std::nullopt;
  std::ranges::sort(paces);
  return paces[(paces.size() - 1) / 2];
}

void NodePaces::MarkIfLagging(Node& node, uint64_t bytes, TimeUs now) {
  const double over_us = static_cast<double>(now - node.working_since) - kSlowSlackUs;
  if (node.lagged_bytes > 0 || over_us <= 0) return;
  const std::optional<double> pace = UsPerByteOfOthers(node, now);
  if (pace.has_value() && over_us > kLagFactor * *pace * static_cast<double>(bytes)) {
    node.lagged_bytes = bytes;
  }
}

// The limit is half of that for lagging, so that a node near it does not change back and forth.
// A small load gets less slack, or it would pass at any speed.
bool NodePaces::KeptUp(const Node& node, const LoadInFlight& load, TimeUs now) const {
  const auto bytes = static_cast<double>(load.queued_bytes);
  const double share = std::min(1.0, bytes / static_cast<double>(node.lagged_bytes));
  const double usual_us = UsPerByteOfOthers(node, now).value_or(0) * bytes;
  return static_cast<double>(now - load.asked_at) <=
         (kLagFactor * usual_us + share * kSlowSlackUs) / 2;
}

void NodePaces::FindSlow(TimeUs now) {
  for (auto& [id, node] : nodes_) {
    if (!node.in_flight.empty()) MarkIfLagging(node, node.in_flight.front().bytes, now);
  }
}

void NodePaces::FindBusy(TimeUs now) {
  double fastest = HUGE_VAL;
  for (const auto& [id, node] : nodes_) {
    if (now < node.compared_until) fastest = std::min(fastest, node.mean_us / node.mean_bytes);
  }
  for (auto& [id, node] : nodes_) {
    node.busy = now < node.compared_until &&
                node.mean_us > kLagFactor * fastest * node.mean_bytes + kBusySlackUs;
  }
}

}  // namespace kvasir
