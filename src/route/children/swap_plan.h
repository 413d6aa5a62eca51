// Which models of a parent start, load and sleep. A pure function.
//
// The oldest ticket whose model does not run decides: its server is started and tells how much memory it
// needs, and others stop until that is free. Idle ones go first. A busy one admits no newer tickets, and
// stops when its older ones have ended. Against a chat, flex tickets keep it busy only for a turn. That
// begins with the model's first token, so a job advances even if its prefill is lost each time.
//
// Invariant: a server stops only if its admitted tickets may pause. All that load or run fit the limits.
#ifndef KVASIR_ROUTE_CHILDREN_SWAP_PLAN_H_
#define KVASIR_ROUTE_CHILDREN_SWAP_PLAN_H_

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "base/clock.h"

namespace kvasir {

struct SwapLimits {
  uint64_t memory_bytes = 0;          // For all servers together.
  uint32_t max_running = UINT32_MAX;  // Text encoders do not count.
};

struct SwapModel {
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
  State state = State::kAsleep;
  uint64_t bytes = 0;
  TimeUs used_at = 0;
  TimeUs admitted_at = 0;
  TimeUs changed_at = 0;
  bool is_encoder = false;    // It displaces other encoders first, and chat models only if it must.
  TimeUs sleeps_at = kNever;  // From then on, it stops if no ticket wants it.
  TimeUs first_token_at = kNever;  // Since its start.
};

struct SwapTicket {
  uint32_t engine = 0;
  bool admitted = false;
  bool is_flex = false;
  bool may_pause = false;  // It is flex, and its answer can be continued.
  // No request stands behind it. Its model loads only if it fits beside the others, and stops for any of them.
  bool yields = false;
};

struct SwapPlan {
  std::vector<uint32_t> idle;       // These stop, because no ticket wants them.
  std::optional<uint32_t> wanted;   // It starts if it sleeps.
  std::vector<uint32_t> displaced;  // These stop for it.
  bool may_load = false;
  bool gives_up = false;       // Only tickets that yield want it, and it does not fit.
  std::vector<bool> admitted;  // By ticket.
};

// `tickets`: the oldest first, and those that yield behind all others.
SwapPlan PlanSwaps(const SwapLimits& limits, std::span<const SwapModel> models,
                   std::span<const SwapTicket> tickets, TimeUs now);

}  // namespace kvasir

#endif  // KVASIR_ROUTE_CHILDREN_SWAP_PLAN_H_
