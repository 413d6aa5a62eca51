// ModelHost: runs the servers of the offered models as child processes, while requests want them.
//
// Model i is engine i of the fleet, and is in its list only while it is ready. A request holds a ticket
// from its arrival to its end. The oldest ticket whose model does not run decides what happens next: its
// server is started and tells how much memory it needs, and others stop until that is free. Idle ones go
// first. A busy one admits no newer tickets, and stops when its older ones have ended.
//
// Invariant: no server is stopped while it has an admitted ticket, and all that load or run fit the limits.
// Thread: the HTTP server's only worker, unless noted otherwise.
#ifndef KVASIR_ROUTE_CHILDREN_MODEL_HOST_H_
#define KVASIR_ROUTE_CHILDREN_MODEL_HOST_H_

#include <atomic>
#include <cstdint>
#include <ctime>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "api/error.h"
#include "base/growing_pause.h"
#include "base/json.h"
#include "base/prometheus_text.h"
#include "route/children/child_process.h"
#include "route/fleet.h"
#include "route/model_lists.h"

namespace kvasir {

struct OfferedModel {
  std::vector<std::string> names;  // At least one.
  EngineAddress address;           // Where its server will listen.
  std::string instructions;        // As for ChildProcess::Start, like the next.
  std::shared_ptr<Descriptor> pins_file;
};

struct ModelTicket {
  uint32_t engine = 0;
  bool is_use = true;  // Otherwise it only looks at the model, and does not keep it from sleeping.
  bool admitted = false;
  bool ready = false;             // The request may be sent now.
  std::optional<ApiError> error;  // The server did not start.
  // Called once by ModelHost::OnTime, when the ticket is ready or has an error. May hold the ticket.
  std::function<void()> then;
};

class ModelHost {
 public:
  struct Options {
    std::vector<OfferedModel> models;
    uint64_t memory_bytes = 0;  // For all servers together.
    uint32_t max_running = UINT32_MAX;
    TimeUs sleep_after_us = kNever;
  };

  ModelHost(Options options, Fleet& fleet, ModelLists& lists);

  // The first model stands for an empty name, and a single one for every name. OWNER/REPO stands for
  // OWNER/REPO:TYPE if only one type is offered.
  std::optional<uint32_t> Find(std::string_view name) const;
  const std::string& name(uint32_t engine) const { return models_[engine].offer.names.front(); }
  bool is_ready(uint32_t engine) const { return models_[engine].state == State::kReady; }
  // All engines: those that are ready, then `likely`, then the others.
  std::vector<uint32_t> Engines(uint32_t likely = 0) const;

  std::shared_ptr<ModelTicket> Enter(uint32_t engine, bool is_use);
  // Hears the children, and starts and stops them. To be called many times a second.
  void OnTime();
  void SignalAll(int number) const;
  // Stops all children, and starts none any more.
  void StopAll();
  bool has_stopped() const { return has_stopped_.load(); }  // Thread: any.

  Json Entries() const;  // For GET /v1/models.
  void AppendMetrics(PrometheusText* out) const;

 private:
  // From kLoading on, a server counts against the limits.
  enum class State : uint8_t {
    kAsleep,
    kMeasuring,
    kMeasured,
    kLoading,
    kJoining,
    kReady,
    kStopping
  };
  struct Model {
    OfferedModel offer;
    State state = State::kAsleep;
    std::unique_ptr<ChildProcess> process = {};
    uint64_t bytes = 0;
    uint64_t context_tokens = 0;  // 0: it has not run yet.
    uint64_t starts = 0;
    bool is_asked = false;  // For its list of models, in kJoining.
    TimeUs used_at = 0;
    TimeUs admitted_at = 0;
    TimeUs kill_at = kNever;
    std::string problem = {};  // Why its last start has failed.
    GrowingPause pause{10'000'000, 600'000'000};
  };
  using Tickets = std::vector<std::shared_ptr<ModelTicket>>;

  Tickets LiveTickets();
  void Plan();
  std::vector<bool> MakeRoom(const Tickets& tickets, size_t first);
  void Hear(uint32_t engine);
  void Join(uint32_t engine);
  void Start(uint32_t engine);
  void Stop(uint32_t engine, std::string_view why);
  void NoteFailedStart(uint32_t engine, std::string problem);
  void SetState(uint32_t engine, State state);

  const uint64_t memory_bytes_;
  const uint32_t max_running_;
  const TimeUs sleep_after_us_;
  const int64_t created_ = std::time(nullptr);
  Fleet& fleet_;
  ModelLists& lists_;
  std::vector<Model> models_;
  std::vector<std::weak_ptr<ModelTicket>> tickets_;  // The oldest first.
  bool stops_all_ = false;
  std::atomic<bool> has_stopped_{false};
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_CHILDREN_MODEL_HOST_H_
