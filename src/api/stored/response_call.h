// ResponseCall: what one request does with stored responses. It needs neither a model nor an ApiService,
// so a parent uses it as a server does.
//
// Work that goes on later keeps a copy. Thread: the exchange's strand, also for the callbacks.
#ifndef KVASIR_API_STORED_RESPONSE_CALL_H_
#define KVASIR_API_STORED_RESPONSE_CALL_H_

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>

#include "api/stored/response_shelf.h"
#include "base/json.h"
#include "base/status.h"
#include "door/api_keys.h"
#include "http/server.h"
#include "protocol/cache/kv_schema.h"
#include "protocol/error.h"
#include "protocol/responses/history.h"

namespace kvasir {

// A request about one stored response, from a parent to its children.
struct ModelsQuestion {
  std::string method;
  std::string id;
  std::string cache_salt;
  bool may_wake = false;  // Sleeping models are asked too.
};

struct ResponseCall {
  using OnAnswer = std::function<void(int status, std::string body)>;

  ResponseShelf& shelf;
  const ApiKeys& keys;
  uint32_t tenant = 0;  // The number of the request's key.
  std::shared_ptr<HttpExchange> exchange;
  OnAnswer reply;
  std::function<void(const ApiError&)> fail;

  // These are for a server.
  std::string model = {};  // Its first name.
  bool is_child = false;
  std::function<void(const std::string& line)> warn = {};
  TimeUs renewed_at = 0;  // The Unix time at which the request has renewed its conversation.
  // As FindOldResponse (api/cache/old_responses.h). Empty while the model loads.
  std::function<void(const std::string& cache_salt, const std::string& id, TimeUs cleared_at,
                     std::function<void(StatusOr<std::string>)> then)>
      find_old = {};

  // These are for a parent. `done` gets the first answer that is not 404, or else 404.
  std::function<void(const ModelsQuestion&, const OnAnswer& done)> ask_models = {};
  bool models_keep_responses = false;  // Some children have a shelf of their own.
  bool may_have_old_blocks = false;    // See store/records/old_blocks.h.

  const HttpRequest& request() const { return exchange->request(); }

  // These three answer the request.
  void Get() const;
  void Delete() const;
  void RefusePath() const;

  // Parses `body`, and loads the responses that it names. Unless that fails the call, `then` gets
  // both, with a copy of this call. A turn that `generates` also renews its conversation.
  // The protocol's reader reports what is wrong with the body.
  void LoadHistory(std::string_view body, bool generates,
                   std::function<void(const ResponseCall&, ResponseHistory&)> then) const;
  // Logs a failure. A text that may still reach the store is deleted before `then` gets false.
  void Store(const std::string& cache_salt, const std::string& id, std::string record,
             std::function<void(bool stored)> then) const;
  // Erases the responses of all models, or of the named one. `then` later gets an array, as for
  // "not_reached" in the reply to a clear.
  void Clear(const KvClearRequest& order, std::function<void(Json)> then) const;
  // For a parent, before any of its models continues `id`: has a chain of release 0.3.0 copied to the shelf.
  // If there is no such response, it fails the call instead, so that no model is loaded in vain.
  void FetchOld(const std::string& id, const std::string& cache_salt,
                std::function<void(const RecordResult& found)> then) const;
};

}  // namespace kvasir

#endif  // KVASIR_API_STORED_RESPONSE_CALL_H_
