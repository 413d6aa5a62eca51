// PromptLists: learns the engines' named prompts, by asking on behalf of a client.
//
// An engine shows each client only its own prompts, and the router may not even know the client's
// group. So the engine decides on every list and every request, and the router only remembers where a
// name has been seen. Thread: the HTTP server's only worker.
#ifndef KVASIR_ROUTE_PROMPT_LISTS_H_
#define KVASIR_ROUTE_PROMPT_LISTS_H_

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "base/json.h"
#include "route/fleet.h"
#include "route/model_lists.h"
#include "wire/router_client.h"

namespace kvasir {

class PromptLists {
 public:
  struct Client {
    // `key_group` is that of the request's key in the router's key file.
    static Client Of(const HttpRequest& request, const std::string& key_group) {
      return {std::string(ShownKey(request)), RouterClientOf(request), key_group};
    }

    std::string key;
    RouterClient outer;
    std::string key_group;
    std::string shown_prompt = {};  // Only this one's entry needs its text.
  };
  using OnEntries = std::function<void(const Json& entries)>;

  PromptLists(Fleet& fleet, ModelLists& lists) : fleet_(fleet), lists_(lists) {}

  // Whether some engine has any.
  bool exist() const;
  // These two are those of ModelLists, with the client's prompts among the models.
  void Collect(const Client& client, const OnEntries& done);
  void Resolve(const std::string& model, const Client& client,
               const std::function<void(const std::optional<ApiError>& error)>& done);

 private:
  std::vector<uint32_t> EnginesWithPrompts() const;
  // Calls `done` with `entries` and the prompts of these engines, each id once.
  void AskAll(const std::vector<uint32_t>& engines, const Client& client, Json entries,
              const OnEntries& done);
  void Learn(uint32_t engine, const std::string& reply, Json* entries);

  Fleet& fleet_;
  ModelLists& lists_;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_PROMPT_LISTS_H_
