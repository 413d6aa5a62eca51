// LoadWatch: reads each engine's GET /metrics twice a second, for the load that did not pass through
// this router.
//
// It knows the names that Kvasir, vLLM, llama-server and SGLang give to their running and waiting
// requests. An engine that shows none of them is asked only twice a minute.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_ROUTE_LOAD_WATCH_H_
#define KVASIR_ROUTE_LOAD_WATCH_H_

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "http/parser.h"
#include "route/engine_estimate.h"
#include "route/fleet.h"

namespace kvasir {

// The load in a page of Prometheus metrics; nullopt if the page has no known name.
std::optional<EngineLoad> ReadEngineLoad(std::string_view metrics);

// How long the prompts of a Kvasir server will take, as each of its replies says.
std::optional<TimeUs> ReportedPendingUs(const HttpHeaders& headers);
std::optional<FlexLoad> ReportedFlexLoad(const HttpHeaders& headers);

class LoadWatch {
 public:
  explicit LoadWatch(Fleet& fleet) : fleet_(fleet) {}

  // Starts the questions that are due.
  void OnTime();

 private:
  void Ask(uint32_t engine);

  Fleet& fleet_;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_LOAD_WATCH_H_
