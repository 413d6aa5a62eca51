// Clears: brings POST /v1/kv/clear to every engine, and also the deletions of responses that have failed.
//
// An engine that cannot be reached may come back with the KV on its disk. So the order is kept, in
// memory, until the engine confirms it, and the client's requests avoid that engine meanwhile. Engines
// that have left the list get their orders too if they return.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_ROUTE_CLEARS_H_
#define KVASIR_ROUTE_CLEARS_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <tuple>

#include "http/server.h"
#include "protocol/cache/kv_schema.h"
#include "route/fleet.h"
#include "route/model_lists.h"
#include "route/prompt_lists.h"

namespace kvasir {

class Clears {
 public:
  Clears(Fleet& fleet, ModelLists& lists, PromptLists& prompts)
      : fleet_(fleet), lists_(lists), prompts_(prompts) {}

  // Replies when each engine has answered or failed. The reply names those that have failed.
  // `owner` is the account whose data goes; it is empty if the router checks no keys.
  void Handle(const std::shared_ptr<HttpExchange>& exchange, const KvClearRequest& clear,
              const ApiKeys::Account& owner, bool may_clear_prompts);
  // Any engine may have the response, so each gets the deletion after its next health check.
  void KeepDeletion(const HttpRequest& request, const std::string& id);
  // For a router that stops.
  void LogMissed() const;

  // Sends an engine the orders that it has missed, one after the other, until one fails.
  void SendMissed(uint32_t engine);

  // Whether the engine may still have KV that the client with this key has cleared.
  bool HasMissed(uint32_t engine, const std::string& client_key) const;
  size_t missed_count(uint32_t engine) const;

 private:
  // Engines that list other models than its own are left alone. With an empty model, none is.
  struct Order : KvClearRequest {
    // The identity of the key whose data goes. Empty if only the engines can find an admin's `key`.
    std::string owner;
    std::string client_key = {};  // The sender's.
    mutable TimeUs given_at = 0;  // The Unix time at which the client last asked.
    bool is_repeated = false;
    bool is_of_prompt =
        false;  // `model` can only name a named prompt, and the sender may clear those.
    bool key_works = false;         // The router's own list has a working key of `owner`.
    std::string response_id = {};   // If set, it deletes only this response, and
    std::string query = {};         // this is from the request for that.
    std::string outer_client = {};  // The id of the client of a router in front of this one.
    // These two are the groups as they were when the client asked.
    std::string key_group = {};
    std::string outer_key_group = {};

    friend bool operator<(const Order& a, const Order& b) {
      return std::tie(a.response_id, a.owner, a.key, a.client_key, a.cache_salt, a.model,
                      a.all_salts, a.outer_client, a.key_group, a.outer_key_group) <
             std::tie(b.response_id, b.owner, b.key, b.client_key, b.cache_salt, b.model,
                      b.all_salts, b.outer_client, b.key_group, b.outer_key_group);
    }
  };
  struct Missed {
    std::set<Order> orders;  // Clears come first.
    size_t deletion_count = 0;
    bool sending = false;
  };
  struct Result;
  struct Summary;
  using OnResult = std::function<void(const Result& result)>;

  void Check(const Order& order, const std::shared_ptr<HttpExchange>& exchange);
  void SendToAll(const Order& order, const std::shared_ptr<HttpExchange>& exchange);
  void Send(uint32_t engine, const Order& order, const OnResult& done);
  bool FindsKeyItself(uint32_t engine, const Order& order) const;
  void Post(uint32_t engine, const Order& order, const OnResult& done);
  void PostForPrompt(uint32_t engine, const Order& order, const OnResult& done);
  void Keep(uint32_t engine, const Order& order);

  Fleet& fleet_;
  ModelLists& lists_;
  PromptLists& prompts_;
  std::map<uint32_t, Missed> missed_;  // By engine.
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_CLEARS_H_
