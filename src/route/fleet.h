// Fleet: the router's engines, what it knows of each, and the connections to them.
//
// Relays, health checks, model lists and clears all work on this one object. Engines have the numbers
// that the roster gives them.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_ROUTE_FLEET_H_
#define KVASIR_ROUTE_FLEET_H_

#include <chrono>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "door/api_keys.h"
#include "http/server.h"
#include "http/upstream.h"
#include "route/chooser.h"
#include "route/engine_address.h"
#include "route/roster.h"
#include "wire/client_mark.h"
#include "wire/profile.h"

namespace kvasir {

// Whether a call ended with `status` because no program listens at the engine's address.
bool IsRefusedConnection(const Status& status);

class Fleet {
 public:
  struct Options {
    EngineChooser::Options chooser;
    std::vector<KeyEntry> api_keys;  // Clients must use one of these. Empty: they need none.
    std::chrono::milliseconds check_timeout{2'000};  // For each of the router's own questions.
    // How long an engine may be silent before the requests that cannot go elsewhere are given up.
    std::chrono::milliseconds hang_timeout{30'000};
    TimeUs request_timeout_us = kNever;
    std::string parent_pass;  // For kParentField, if the engines are children of this process.
    std::function<void(std::string_view line)> log;  // Changes of an engine's state.
  };

  // What an engine's replies have shown of it.
  struct Traits {
    enum class Salt : uint8_t { kUnknown, kHonoured, kRefused };

    std::string setup_tag;  // See wire/setup_tag.h. Empty: it sends none.
    bool checks_keys = false;
    bool is_kvasir = false;
    bool has_prompts = false;
    std::map<std::string, std::string> models_of_prompts;  // Those that clients were shown.
    Salt cache_salt = Salt::kUnknown;
    std::string accepted_key;  // For the router's own questions, if the list names no key.
    std::vector<ModelState> models = std::vector<ModelState>(1);  // Never empty.

    ModelState& Of(std::string_view model);  // The first chat model stands for unknown names.
    // Notes that a request makes the engine load the model. False if that is not necessary.
    bool Wake(std::string_view model);
  };
  struct Counts {
    uint64_t requests = 0;
    uint64_t failures = 0;  // Requests that this engine did not answer, or only with an error.
    uint64_t prompt_tokens = 0;
    uint64_t cached_tokens = 0;
    uint64_t answer_tokens = 0;
  };
  struct Engine {
    EngineAddress address;
    Traits traits;
    Counts counts;
    // The first model of each task in its last list. It outlasts the traits, so that a failed
    // embedder's requests do not go to another model, whose embeddings would not be comparable.
    std::map<std::string, std::string> first_models;
    // For the same reason, the last ServerProfile::weights that it has shown for each of its models.
    std::map<std::string, std::string> weights;
    TimeUs heard_at = 0;           // When it last sent a part of an answer.
    TimeUs silent_since = kNever;  // The start of the first health check in a row without a reply.
    uint32_t silent_checks = 0;
    EngineLoad load;         // From its last metrics.
    TimeUs load_due_at = 0;  // When its metrics are read next; kNever while they are being read.

    // Its last health check was answered by Kvasir, or its connection was refused. Neither counts
    // against a hosted service's quota.
    bool is_free_to_check = false;
    bool was_warned_of_key_groups = false;  // The log has said that it keeps members apart.

    bool is_hosted() const { return address.url.tls && !traits.is_kvasir; }
    // Between two health checks. Hosted services count requests.
    TimeUs check_pause_us() const {
      return is_hosted() && !is_free_to_check ? 30'000'000 : 2'000'000;
    }
  };

  // `clock` must outlive it.
  Fleet(Options options, const Clock& clock);

  // Must be called between HttpServer::Create and HttpServer::Start.
  void Attach(HttpServer& server) { upstream_ = std::make_unique<HttpUpstream>(server, clock_); }

  // Replaces the list of engines. Engines that are no longer in it complete their requests.
  void SetEngines(const std::vector<EngineAddress>& addresses);
  void SetKeys(std::vector<KeyEntry> keys);
  // Drops the models and traits of an engine, because it may be another program now.
  void Forget(uint32_t number);
  // Forgets an engine whose reply has another tag, which may be empty, and keeps what the tag tells.
  void NoteSetup(uint32_t number, const std::string& tag);

  // The first model of a task. Engines that have left the list come last.
  std::optional<std::string> FirstModel(const std::string& task) const;

  // The weights that compute the vectors and scores of a model, so that all are comparable. The first
  // engine decides, and the choice stays while any engine in the list has them. Empty: none are known.
  std::string ChooseWeights(const std::string& model);

  // The base of an activated adapter, whose KV that uses. Empty for any other model.
  std::string KvOwnerOf(std::string_view model) const;

  // KeyEntry::identity, from which the client's marks are made. Any other text stands for itself.
  std::string_view IdentityOf(std::string_view client_key) const;
  // Its keys are identities, so that a new secret changes no mark.
  KeyArrangement KeysOf(uint32_t number) const;
  bool NeedsMark(uint32_t number, std::string_view client_key) const;
  // The key that an engine gets on behalf of a client with `client_key`.
  std::string KeyFor(uint32_t number, std::string_view client_key) const;

  // Sends a request of the router's own, whose target is relative to the engine's address. An empty
  // `key` is left out. `on_end` is called once, and never before Ask returns.
  using OnEnd = std::function<void(const StatusOr<HttpResponse>& response)>;
  void Ask(uint32_t number, const HttpClientRequest& request, const std::string& key,
           std::chrono::milliseconds timeout, const OnEnd& on_end);
  void Get(uint32_t number, const std::string& path, const std::string& key, const OnEnd& on_end);

  // Marks a request as sent by this router, and recognizes one.
  void Sign(HttpHeaders* headers) const;
  bool HasSent(const HttpRequest& request) const;
  // The engine gets no requests until a health check succeeds.
  void Failed(uint32_t number, bool by_check, std::string_view reason);
  // The engine has answered a prompt with an error that was not the request's fault.
  void Erred(uint32_t number);
  // Whether a call that ended with `status` only waited behind others, on an engine that works.
  bool IsOnlyLate(uint32_t number, const Status& status) const;

  uint32_t size() const { return static_cast<uint32_t>(engines_.size()); }
  Engine& engine(uint32_t number) { return engines_[number]; }
  const EngineRoster::Engine& state(uint32_t number) const { return roster_.engines()[number]; }
  const std::string& url(uint32_t number) const { return state(number).url; }
  uint32_t in_flight(uint32_t number) const { return chooser_.in_flight(number); }
  EngineRoster& roster() { return roster_; }
  EngineChooser& chooser() { return chooser_; }
  HttpUpstream& upstream() { return *upstream_; }
  const Options& options() const { return options_; }
  const Clock& clock() const { return clock_; }
  TimeUs Now() const { return clock_.Now(); }

 private:
  Options options_;
  const Clock& clock_;
  const std::string via_;
  EngineChooser chooser_;
  EngineRoster roster_;
  std::vector<Engine> engines_;
  std::map<std::string, std::string, std::less<>> ids_;  // By key, for those that have one.
  std::map<std::string, std::string> chosen_weights_;    // By model.
  std::unique_ptr<HttpUpstream> upstream_;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_FLEET_H_
