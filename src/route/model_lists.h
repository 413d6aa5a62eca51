// ModelLists: learns from GET /v1/models which models each engine has, and how it treats keys.
//
// An engine that needs a key is asked with the key in the list of engines, with one of the router's
// keys, or with the key of a client whose request is on its way. The key that it accepts is kept for
// later questions to the same engine. A failure is logged once.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_ROUTE_MODEL_LISTS_H_
#define KVASIR_ROUTE_MODEL_LISTS_H_

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/json.h"
#include "protocol/error.h"
#include "route/fleet.h"

namespace kvasir {

// The entries of a reply to GET /v1/models. Each has an id.
std::vector<Json> ModelsIn(const std::string& reply);

class ModelLists {
 public:
  enum class Outcome : uint8_t {
    kLearned,  // Also that the engine has no list.
    kRefused,  // It does not accept the key.
    kFailed,
  };
  using OnOutcome = std::function<void(Outcome outcome)>;

  explicit ModelLists(Fleet& fleet) : fleet_(fleet) {}

  // Asks an engine on behalf of a client, whose key may be empty. Equal questions share one call.
  void Ask(uint32_t engine, const std::string& client_key, OnOutcome done);
  // Asks an engine with the best key that the router has.
  void Refresh(uint32_t engine, OnOutcome done);

  // Calls `done` when the roster can say which engines may get a request for `model`: at once, unless
  // engines must be asked first. `error` is the reply if the name rules out all engines.
  void Resolve(const std::string& model, const std::string& client_key,
               const std::function<void(const std::optional<ApiError>& error)>& done);
  // 404 for a name that Resolve has accepted only because there is no other model. For the requests
  // that a single model does not take under any name.
  std::optional<ApiError> RefuseUnlisted(const std::string& model) const;

  // Calls `done` with the engines whose lists a client may see, and with those that are hidden only
  // because they have not answered.
  using OnVisible = std::function<void(const std::vector<uint32_t>& visible,
                                       const std::vector<uint32_t>& silent)>;
  void FindVisible(const std::string& client_key, const OnVisible& done);
  // For a router without keys: tells whether engines refuse a client's key, and none accepts it.
  void CheckKey(const std::string& client_key, const std::function<void(bool is_unknown)>& done);
  // Calls `done` with the entries of all lists that a client may see, each id once.
  void Collect(const std::string& client_key, const std::function<void(const Json& entries)>& done);

 private:
  struct List {
    std::string reply;
    std::string logged_problem;
    bool warned_of_shared_cache = false;
    std::string compared;  // The profile for which differences were logged.
    size_t next_router_key = 0;
  };
  using Question = std::pair<uint32_t, std::string>;  // Engine and key.
  using Outcomes = std::map<uint32_t, Outcome>;       // By engine.

  bool IsUnclear(uint32_t engine) const;  // Its list is unknown, or may be outdated.
  void AskAll(const std::vector<uint32_t>& engines, const std::string& client_key,
              const std::function<void(const Outcomes& outcomes)>& done);
  void Send(const Question& question, bool with_key, bool may_start_again);
  void Learn(uint32_t engine, const HttpResponse& response);
  void WarnOfDifferences(uint32_t engine);
  void End(const Question& question, Outcome outcome, const std::string& problem);
  std::optional<ApiError> ErrorFor(const std::string& model, const Outcomes& outcomes);

  Fleet& fleet_;
  std::map<uint32_t, List> lists_;  // By engine.
  std::map<Question, std::vector<OnOutcome>> in_flight_;
  bool has_asked_all_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_MODEL_LISTS_H_
