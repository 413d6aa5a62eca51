// HealthChecks: asks each engine from time to time whether it takes requests.
//
// Kvasir says so at /ready. Other engines have /health, or neither; then any reply shows that they
// live. A refused key shows nothing. After a good reply the engine's list of models is read again,
// and the engine gets the clears that it has missed.
// An engine that replies at /ready lives, and keeps its requests however slow its /health is.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_ROUTE_HEALTH_H_
#define KVASIR_ROUTE_HEALTH_H_

#include <cstddef>
#include <cstdint>

#include "route/clears.h"
#include "route/fleet.h"
#include "route/model_lists.h"
#include "route/relay.h"

namespace kvasir {

class HealthChecks {
 public:
  HealthChecks(Fleet& fleet, ModelLists& lists, Clears& clears, Relays& relays)
      : fleet_(fleet), lists_(lists), clears_(clears), relays_(relays) {}

  // Starts the checks that are due, and takes requests from engines that are silent.
  void OnTime();

 private:
  void Check(uint32_t engine, size_t path_index);
  void OnSilence(uint32_t engine, const Status& status, TimeUs since);
  void EndSilence(uint32_t engine);
  void ReadList(uint32_t engine, bool was_refused);
  void Passed(uint32_t engine);

  Fleet& fleet_;
  ModelLists& lists_;
  Clears& clears_;
  Relays& relays_;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_HEALTH_H_
