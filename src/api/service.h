// ApiService: what all handlers share: the model and its names, the API keys, the state of the
// server, metrics and the request log.
//
// Handlers are free functions over it (handlers.h); door/routes.h has their table.
// States: loading (health and ready say 503, requests are refused with 503), ready, draining (ready
// says 503; new generations are refused, and running ones end or are handed over).
// Thread: any, once constructed. Must outlive the HttpServer that has its routes.
#ifndef KVASIR_API_SERVICE_H_
#define KVASIR_API_SERVICE_H_

#include <atomic>
#include <cstdint>
#include <ctime>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "api/handovers.h"
#include "api/metrics.h"
#include "api/recent_chats.h"
#include "api/running_requests.h"
#include "api/served_model.h"
#include "api/stored/response_shelf.h"
#include "base/mutex.h"
#include "door/abandoned_answers.h"
#include "door/api_keys.h"
#include "door/named_prompts.h"
#include "door/request_log.h"
#include "door/savings.h"
#include "http/server.h"
#include "kv/block_hash.h"
#include "protocol/error.h"
#include "wire/profile.h"

namespace kvasir {

class ServedLibrary;

class ApiService {
 public:
  struct Options {
    std::vector<std::string> served_names;  // At least one; the first stands in replies.
    std::vector<NamedAdapter> adapters;
    std::vector<NamedPrompt> prompts;
    bool strict_model = false;                 // Chats must name a known model too.
    bool is_ollamas = false;                   // The model is from Ollama's store.
    std::vector<KeyEntry> api_keys;            // Those of the start. Empty: no key is asked for.
    TimeUs request_timeout_us = 0;             // Longest a request may take; 0: no limit.
    size_t max_text_bytes = size_t{16} << 20;  // The limit for a body without its images.
    std::string parent_pass;  // Not empty: only requests with it in kParentField are answered.
    std::string version;
    bool log_prompts = false;
    bool kv_show_text = false;  // GET /v1/kv says what the cached tokens spell.
    bool log_json = false;
    bool log_short = false;  // The log has FormatShortRecord's lines, for a terminal.
    bool log_trace = false;  // The log also has what `kvasir trace` reads.
    bool page = true;        // GET / is a page for people.
    std::function<void(const std::string& line)> log;  // Any thread.
    std::function<std::time_t()> wall_clock;           // Any thread.
    // For lines that are not the record of a request. Any thread.
    std::function<void(const std::string& line)> warn = [](const std::string&) {};
    // If set, it gets the ended requests, and the service keeps no savings. Any thread.
    std::function<void(const EndedRequest& request)> tell_parent;
    std::function<void(const PromptStatus& status)>
        tell_prompt_status;                    // May be empty. Any thread.
    std::shared_ptr<ResponseShelf> responses;  // Null: in memory. The service closes it.
  };
  explicit ApiService(Options options);
  ~ApiService() { responses_->Close(); }

  void SetReady(std::shared_ptr<const ServedModel> model) KV_EXCLUDES(mutex_);
  void BeginDrain() {
    draining_.store(true);
    handovers_.Begin();
  }
  // Where GET /metrics reads the server's counters. It must live as long as its handlers run.
  void SetHttpServer(const HttpServer* server) { http_server_.store(server); }

  // The model, or nullptr while it loads.
  std::shared_ptr<const ServedModel> model() const KV_EXCLUDES(mutex_);
  bool draining() const { return draining_.load(); }
  std::optional<HttpServerCounters> http_counters() const;
  // The headers that tell routers in every reply how long the pending prompts will take, and the
  // tag of the server's setup (wire/setup_tag.h).
  HttpHeaders LoadHeaders() const;
  const std::string& setup_tag() const { return setup_tag_; }
  const Options& options() const { return options_; }
  ApiMetrics& metrics() { return metrics_; }
  ApiKeys& keys() { return keys_; }
  NamedPrompts& prompts() { return prompts_; }
  Handovers& handovers() { return handovers_; }
  RunningRequests& running() { return running_; }
  const SavingsBook& savings() const { return savings_; }
  AbandonedAnswers& abandoned() { return abandoned_; }
  RecentChats& recent_chats() { return recent_chats_; }
  ResponseShelf& responses() { return *responses_; }
  IgnoredFieldLog& ignored_field_log() { return ignored_field_log_; }

  // REQUIRES: each library is added before SetReady.
  void AddLibrary(const std::string& prompt, std::shared_ptr<ServedLibrary> library)
      KV_EXCLUDES(mutex_);
  // Null if the prompt is no library.
  std::shared_ptr<ServedLibrary> FindLibrary(const std::string& prompt) const KV_EXCLUDES(mutex_);
  void SetPromptStatus(PromptStatus status);

  // The names of the model, and then those of its adapters.
  const std::vector<std::string>& names() const { return names_; }
  // Which of them a request means; null if none.
  const std::string* FindName(const std::string& name) const;
  // 404 for a name that is neither known nor empty. A parent has checked that, and knows more names.
  std::optional<ApiError> CheckKnownModel(const std::string& name) const;
  // The same for chats, whose clients often send a fixed name. A single model takes any.
  std::optional<ApiError> CheckModelName(const std::string& name) const;
  // The name of the model that answers a request for `name`.
  std::string ReplyName(const std::string& name) const;

  // The tenant of a request: the number of its key, or 0 when no keys are asked for. nullopt: a
  // wrong key or none. Compares with every key in constant time.
  std::optional<uint32_t> TenantOf(const HttpRequest& request) const;
  std::string SaltOf(uint32_t tenant, const std::string& cache_salt) const {
    return keys_.SaltOf(tenant, cache_salt);
  }
  // The tenant's name in log and metrics, followed by that of a router's client: "router/bob".
  std::string KeyNameOf(uint32_t tenant, const HttpRequest& request) const;

  // All metrics. `only_key` is as for KeyCounts::AppendTo, and `access` says which prompts they show.
  std::string MetricsText(const std::optional<std::string>& only_key,
                          const PromptAccess& access = {/*is_unlimited=*/true}) const;

  uint64_t NextRandom();  // Unpredictable, because an id gives access to a stored response.
  std::tm LocalTime() const;
  int64_t started_at() const { return started_at_; }  // Unix time.
  int64_t UnixTime() const { return static_cast<int64_t>(options_.wall_clock()); }
  // Converts `moment`, a time of the engine's clock, to Unix time. `now` is that clock's current
  // time. Later calls return the same for the same moment, unless the wall clock was set.
  int64_t UnixTimeOf(TimeUs moment, TimeUs now);

  void CountSavings(const EndedRequest& request);
  void Log(const RequestRecord& record) const;
  // Logs a request that the HTTP server answered itself. The HTTP server counts such requests.
  void LogRejection(const HttpRejection& rejection);

 private:
  const Options options_;
  const std::vector<std::string> names_;
  const int64_t started_at_;
  ApiKeys keys_;
  NamedPrompts prompts_;
  const std::string setup_tag_;
  std::atomic<bool> draining_{false};
  std::atomic<const HttpServer*> http_server_{nullptr};
  std::atomic<TimeUs> engine_to_unix_us_{0};  // Wall clock minus engine's, as first compared.
  ApiMetrics metrics_;
  Handovers handovers_;
  RunningRequests running_;
  SavingsBook savings_;
  const SteadyClock clock_;
  mutable AbandonedAnswers abandoned_{clock_};
  RecentChats recent_chats_;
  const std::shared_ptr<ResponseShelf> responses_;
  IgnoredFieldLog ignored_field_log_;
  mutable Mutex mutex_;
  std::shared_ptr<const ServedModel> model_ KV_GUARDED_BY(mutex_);
  std::map<std::string, std::shared_ptr<ServedLibrary>> libraries_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_API_SERVICE_H_
