// What the relay does next with a request, given how its attempts have ended.
// Deterministic, no I/O; decision_test.cc has transcripts. Thread: one at a time.
#ifndef KVASIR_ROUTE_DECISION_H_
#define KVASIR_ROUTE_DECISION_H_

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "http/client.h"
#include "route/roster.h"

namespace kvasir {

enum class Ending : uint8_t {
  kAnswered,  // The reply is final, also if it is an error.
  kBusy,      // The engine has not worked on the request.
  kError,
  kTooLong,
  kWrongKey,
  kNoResponse,  // The engine lacks the stored response.
  kNoPrefix,    // It lacks the prompt or the pin.
  kStaleSetup,
  kUnreachable,
  kBroken,   // It died or fell silent while it had the request.
  kDrained,  // It has handed the answer over.
};

// The usage is reported while the attempt runs (RoutedRequest::Note), so that limits count it.
struct AttemptResult {
  uint32_t engine = 0;
  Ending ending = Ending::kAnswered;
  bool blames_engine = false;
  bool retry_is_safe = true;  // The client has nothing of the answer.
  bool continued = false;     // The attempt was to continue another one's answer.
  uint64_t context_tokens = 0;
  HttpResponse reply = {};
  bool is_kvasir = false;
};

struct AttemptHistory {
  void Add(AttemptResult result);

  bool engines_restart = false;  // They are children, so the request waits for one that has died.
  std::vector<uint32_t> tried = {};
  uint32_t failure_count = 0;
  uint32_t full_count = 0;  // Part of failure_count: Kvasir's servers that have answered 429.
  uint32_t death_count = 0;
  uint32_t stale_count = 0;
  uint64_t min_context_tokens = 0;
  bool retry_is_safe = true;
  std::optional<AttemptResult> refusal = {};  // The one that tells the client most.
  bool is_erased = false;                     // These two are from kAbsenceField.
  bool has_shared_store = false;

  // The search for an engine that continues the answer.
  struct Search {
    std::optional<uint32_t> draining;  // It would take the answer back.
    std::vector<uint32_t> declined;
    bool found_queue_full = false;  // Then waiting is better than starting again.
    TimeUs ends_at = kNever;
  };
  Search search = {};
};

// An engine, with regard to one request and its model.
struct EngineView {
  bool is_barred = false;  // It has missed the client's clear, or is another model's child.
  bool may_know_key = true;
  bool has_default_model = true;   // It matters only for a request that names no model.
  bool has_other_weights = false;  // Its vectors or scores would not fit those of the others.
  bool answers_alike = false;      // As the engine that began the answer.
  uint32_t in_flight = 0;
  // These are as in ModelState.
  uint64_t context_tokens = 0;
  bool sleeps = false;
  bool needs_swap = false;
  bool is_untried = false;
};

struct Situation {
  const EngineRoster& roster;
  std::string_view model;
  TimeUs now = 0;
  std::vector<EngineView> engines = {};
  std::optional<uint32_t> home = {};  // It wrote the response that the request names.
  // Set if the answer can be continued: the context with which it was begun.
  std::optional<uint64_t> begun_context_tokens = {};
};

struct Decision {
  enum class Step : uint8_t { kSend, kContinue, kWait, kPassRefusal, kGiveUp };
  Step step = Step::kGiveUp;
  std::vector<uint32_t> engines = {};  // The candidates for kSend and kContinue.
};

Decision Decide(const AttemptHistory& history, const Situation& situation);

}  // namespace kvasir

#endif  // KVASIR_ROUTE_DECISION_H_
