// ModelHost: runs the servers of the offered models as child processes, while requests want them.
//
// Model i is engine i of the fleet, and is in its list only while it is ready. A request holds a ticket
// from its arrival to its end. The host acts as swap_plan.h decides.
// Thread: the HTTP server's only worker, unless noted otherwise.
#ifndef KVASIR_ROUTE_CHILDREN_MODEL_HOST_H_
#define KVASIR_ROUTE_CHILDREN_MODEL_HOST_H_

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

#include "base/growing_pause.h"
#include "base/json.h"
#include "base/prometheus_text.h"
#include "base/queue_bound.h"
#include "door/named_prompts.h"
#include "door/savings.h"
#include "protocol/error.h"
#include "route/children/keep_times.h"
#include "route/children/swap_plan.h"
#include "route/fleet.h"
#include "route/model_lists.h"
#include "route/request_book.h"
#include "wire/child_process.h"

namespace kvasir {

// What is known of a model without loading it.
struct ModelPreview {
  uint64_t context_tokens = 0;  // 0: not known.
  bool sees_images = false;
  std::string task = {};    // As in ModelState.
  std::string card = {};    // As server/model_card.h makes it, or empty.
  std::string digest = {};  // Of its manifest, if the model is Ollama's.
  bool is_gone = false;     // Its files are. It is offered only as long as it stays loaded.
};

// The descriptors that outlast a model's sleep. The host closes them once the model is deleted.
struct ChildDescriptors {
  Descriptor port;  // A socket that is bound and does not listen.
  Descriptor pins;
  std::optional<Descriptor> digest = {};  // For server/kv_eraser.h, from the first clear on.
};

struct HostedModel {
  std::vector<std::string> names;  // At least one.
  EngineAddress address = {};      // Where its server will listen.
  std::string instructions = {};   // As for ChildProcess::Start.
  std::shared_ptr<ChildDescriptors> descriptors = nullptr;
  QueueBound::Limits queue = {};  // Its server's.
  ModelPreview preview = {};
  std::string found_at = {};  // Its file or folder, unless the operator has named the model.
  std::string version = {};   // If it changes, a running server is replaced.
  std::vector<std::string> other_names = {};  // Under which the same model was found.
  std::vector<NamedAdapter> adapters = {};
  bool is_default_draft = false;  // And the operator has not named it.
};

struct ModelTicket : SwapTicket {
  uint32_t tenant = 0;
  uint64_t client = 0;
  std::string key_name;
  bool is_next_turn = false;
  std::optional<TimeUs> keep_us;  // As in RoutedRequest.
  bool is_use = true;  // Otherwise it only looks at the model, and does not keep it from sleeping.
  bool ready = false;  // The request may be sent now.
  std::optional<ApiError> error;  // It is refused, or the server did not start.
  // Called once by ModelHost::OnTime, when the ticket is ready or has an error. May hold the ticket.
  std::function<void()> then;
};

class ModelHost {
 public:
  struct Options : SwapLimits {
    TimeUs sleep_after_us = kNever;          // For a model whose last request has named no time.
    bool first_takes_unknown_names = false;  // Even if it is not the only one.
    bool refuses_unknown_names = false;      // Even if there is only one.
    std::vector<HostedModel> models;
    std::function<void()> on_time;  // Called by OnTime, after the host has acted.
    std::shared_ptr<NamedPrompts> prompts = std::make_shared<NamedPrompts>();
    // If set, it makes the instructions for each start from those of the offer.
    std::function<std::string(const HostedModel& offer)> instruct;
  };

  ModelHost(Options options, Fleet& fleet, ModelLists& lists);

  // Offers a further model, which gets the next number, or the one of this name in a new version.
  void Offer(HostedModel offer);
  // Names that are not listed, each with the name that it stands for. If no model has that one, it is
  // refused even by a single model.
  using Aliases = std::map<std::string, std::string, std::less<>>;
  void SetAliases(Aliases aliases) { aliases_ = std::move(aliases); }

  // Names of models that were found and cannot be served, each with the reason.
  void SetRefusals(Aliases refusals) { refusals_ = std::move(refusals); }
  std::optional<ApiError> WhyRefused(std::string_view name) const;

  // An empty name stands for the first model of `task`, or else the first chat model. A single model
  // stands for every name. OWNER/REPO stands for OWNER/REPO:TYPE if only one type is offered.
  // Beside another chat model, the default draft is neither the first nor counted.
  std::optional<uint32_t> Find(std::string_view name, std::string_view task = "") const;
  // The same, but nullopt for a name that no model has in any spelling.
  std::optional<uint32_t> FindNamed(std::string_view name) const;
  // The model of the named prompt `name`, if `access` allows that. Otherwise `name` itself.
  std::string ModelOf(const std::string& name, const PromptAccess& access) const;
  const NamedPrompts& prompts() const { return *prompts_; }
  // The name that the replies of `engine` have, if the request names `asked`.
  std::string ReplyName(uint32_t engine, const std::string& asked) const;
  bool Lists(std::string_view name) const;
  const std::string& name(uint32_t engine) const { return models_[engine].offer.names.front(); }
  const HostedModel& offer(uint32_t engine) const { return models_[engine].offer; }
  bool is_asleep(uint32_t engine) const { return models_[engine].state == State::kAsleep; }
  bool is_ready(uint32_t engine) const { return models_[engine].state == State::kReady; }
  // Returns null if the model's server may have KV. Holding the result prevents the model from loading.
  std::shared_ptr<void> KeepAsleep(uint32_t engine);
  // The clears that another process finishes for the model. A ready model counts them itself.
  uint64_t pending_clears(uint32_t engine) const { return models_[engine].pending_clears; }
  void set_pending_clears(uint32_t engine, uint64_t count) {
    models_[engine].pending_clears = count;
  }
  // Why the disk of the sleeping models does not work; empty if it does.
  void set_disk_problem(std::string problem) { disk_problem_ = std::move(problem); }
  Fleet& fleet() { return fleet_; }
  // All engines; those that are ready come first.
  std::vector<uint32_t> Engines() const;
  // Those of them that are ready, or sleep with pins.
  std::vector<uint32_t> EnginesWithKv() const;
  std::vector<std::string> OfferedNames() const;
  ApiError UnknownModel(const std::string& name) const;

  // A `request` that would wait is refused if the model's queue is full, or its key is over a limit.
  std::shared_ptr<ModelTicket> Enter(uint32_t engine, bool is_use,
                                     const RoutedRequest* request = nullptr,
                                     const RouteRequest& route = {});
  // Loads the model, and keeps it loaded, as long as no other one needs its room.
  std::shared_ptr<ModelTicket> EnterIfRoom(uint32_t engine);
  // Unloads the model when its requests have ended, unless a new one uses it. Does nothing if another
  // key, or another client of a router, still keeps it (keep_times.h).
  void SleepWhenIdle(uint32_t engine, const RoutedRequest& request);
  // Hears the children, and starts and stops them. To be called many times a second.
  void OnTime();
  void SignalAll(int number) const;
  // Stops all children, and starts none any more.
  void StopAll();
  bool has_stopped() const { return has_stopped_.load(); }  // Thread: any.

  // For GET /v1/models. Routers always get the other names, and so do users for Ollama's models.
  Json Entries(bool for_router, bool with_other_names = false) const;
  Json Stores(bool with_problems) const;  // For GET /health.
  // For GET /v1/requests. nullopt stands for all.
  Json Waiting(std::optional<uint32_t> tenant, std::optional<uint64_t> client);
  // The savings with all models, including the requests that ready children have just reported.
  const SavingsBook& CurrentSavings();
  void AppendMetrics(PrometheusText* out) const;

 private:
  using State = SwapModel::State;
  struct Model : SwapModel {
    HostedModel offer;
    std::unique_ptr<ChildProcess> process = {};
    ModelState shown = {};  // As its server has last described itself.
    std::weak_ptr<void> kept_asleep;
    KeepTimes keep_times;
    uint64_t starts = 0;
    uint64_t earlier_tokens = 0;  // Those that it generated before its last start.
    uint64_t paused_requests = 0;
    uint64_t pending_clears = 0;
    uint64_t declined_unloads = 0;
    bool wants_sleep = false;
    bool is_outdated = false;  // It runs with an earlier version.
    bool is_asked = false;     // For its list of models, in kJoining.
    std::string problem = {};  // Why its last start has failed.
    GrowingPause pause{10'000'000, 600'000'000};
    // While it is outdated: the end of the wait for its requests, and those that have outlasted it.
    std::optional<TimeUs> drains_until = {};
    GrowingPause drain_time{4'000'000, 600'000'000};
    std::vector<std::weak_ptr<ModelTicket>> long_tickets = {};

    bool is_offered() const { return !offer.preview.is_gone || state != State::kAsleep; }
  };
  using Tickets = std::vector<std::shared_ptr<ModelTicket>>;

  std::vector<uint32_t> MatchesOf(std::string_view name) const;
  // Whether it is the default draft, and another chat model is offered.
  bool IsOnlyDraft(const Model& model) const;
  Tickets LiveTickets();
  void Plan();
  void Load(uint32_t wanted, const SwapPlan& plan);
  bool Drains(uint32_t engine, const Tickets& tickets);
  std::optional<ApiError> RefusalOf(const ModelTicket& ticket, const RoutedRequest* request);
  void Displace(uint32_t engine, uint32_t wanted);
  void ReleaseIfGone(uint32_t engine);
  void ReadMessages(uint32_t engine);
  void Hear(uint32_t engine);
  void Join(uint32_t engine);
  void Start(uint32_t engine);
  void Stop(uint32_t engine, std::string_view why);
  void NoteFailedStart(uint32_t engine, std::string problem);
  void SetState(uint32_t engine, State state);
  std::vector<EngineAddress> ListedAddresses() const;

  const SwapLimits limits_;
  const TimeUs sleep_after_us_;
  const bool first_takes_unknown_names_;
  const bool refuses_unknown_names_;
  const std::function<void()> on_time_;
  const std::shared_ptr<NamedPrompts> prompts_;
  const decltype(Options::instruct) instruct_;
  const int64_t created_ = std::time(nullptr);
  Fleet& fleet_;
  ModelLists& lists_;
  std::vector<Model> models_;
  std::string disk_problem_;
  Aliases aliases_;
  Aliases refusals_;
  std::vector<std::weak_ptr<ModelTicket>> tickets_;  // The oldest first.
  SavingsBook savings_;
  bool stops_all_ = false;
  std::atomic<bool> has_stopped_{false};
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_CHILDREN_MODEL_HOST_H_
