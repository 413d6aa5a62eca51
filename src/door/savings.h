// What the prefix cache has saved: the sums of each key, and its latest requests without their text.
//
// GET /v1/requests shows them as "total" and "recent". The server that has answered a request enters it,
// or that server's parent, so that the sums outlast the unloading of a model.
#ifndef KVASIR_DOOR_SAVINGS_H_
#define KVASIR_DOOR_SAVINGS_H_

#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <string>
#include <string_view>

#include "base/json.h"
#include "base/mutex.h"
#include "base/prometheus_text.h"

namespace kvasir {

// The counts of one request, or their sums. A value.
struct Savings {
  uint64_t requests = 0;
  uint64_t prompt_tokens = 0;
  uint64_t cached_tokens = 0;  // A part of prompt_tokens. The next three are parts of it.
  uint64_t host_tokens = 0;
  uint64_t disk_tokens = 0;
  uint64_t remote_tokens = 0;
  uint64_t generated_tokens = 0;
  uint64_t saved_ms = 0;  // The estimated prefill time of the cached tokens.

  Savings& operator+=(const Savings& other);
};

Json SavingsJson(const Savings& savings);
// The object may come from another server, and be any JSON. What it lacks counts as 0.
Savings ReadSavings(const Json& object);

// For a total: "93 % of 972 prompt tokens reused, 432 from disk, about 40 s saved".
// REQUIRES: it has prompt tokens.
std::string DescribeSavings(const Savings& total);
// For one request: "476 cached: 44 from memory, 432 from disk, about 2.1 s saved".
std::string DescribeCacheHit(const Savings& savings);

// A request that has ended. A value.
struct EndedRequest {
  uint32_t tenant = 0;
  std::string client;  // RouterClient::id.
  std::string id;
  uint64_t ended_at_ms = 0;  // Unix time.
  std::string model;
  std::string path;
  std::string user_agent;
  int status = 0;
  Savings savings;
};

// For a child's message to its parent. The text has less than 4,000 bytes.
std::string FormatEndedRequest(const EndedRequest& request);
EndedRequest ReadEndedRequest(std::string_view text);

// SavingsBook: the total and the latest requests of each key, and of each client that a router names.
//
// Invariant: a key has at most kMaxClients accounts of kMaxRecent requests. A further client replaces the
//            same key's client that has been idle for the longest time.
// Thread:    any.
class SavingsBook {
 public:
  static constexpr size_t kMaxRecent = 20;
  static constexpr size_t kMaxClients = 1000;
  static constexpr size_t kMaxTextBytes = 100;  // The client chooses the model and the user agent.
  // Requests with such an id are the web page's. They count in the total, and are not listed.
  static constexpr std::string_view kPageIdPrefix = "page-";

  void Add(const EndedRequest& request) KV_EXCLUDES(mutex_);
  // Sets the members "total" and "recent" of `list`. The newest request comes first.
  void Show(uint32_t tenant, const std::string& client, Json* list) const KV_EXCLUDES(mutex_);
  // The name of the metric begins with `prefix`.
  void AppendMetrics(std::string_view prefix, PrometheusText* out) const KV_EXCLUDES(mutex_);

 private:
  struct Account {
    Savings total;
    std::deque<std::string> recent;  // As JSON, the newest first.
    uint64_t last_request = 0;       // As request_count_ was then.
  };
  using Accounts = std::map<std::string, Account>;  // By client.

  mutable Mutex mutex_;
  std::map<uint32_t, Accounts> keys_ KV_GUARDED_BY(mutex_);
  uint64_t request_count_ KV_GUARDED_BY(mutex_) = 0;
  uint64_t forgotten_count_ KV_GUARDED_BY(mutex_) = 0;
};

// Adds a server's "total" and "recent" to those of `joined`, which keeps the newest requests. Each gets
// `name` as its member `label`. `list` may be any JSON. REQUIRES: `joined` has both members.
void JoinSavings(const Json& list, const char* label, const std::string& name, Json* joined);

}  // namespace kvasir

#endif  // KVASIR_DOOR_SAVINGS_H_
