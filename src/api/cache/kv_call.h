// KvCall: a request to /v1/kv. It names a prefix, and has its work done on the engine thread.
#ifndef KVASIR_API_CACHE_KV_CALL_H_
#define KVASIR_API_CACHE_KV_CALL_H_

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "api/call.h"
#include "base/json.h"
#include "kv/kv_cache.h"
#include "protocol/cache/kv_schema.h"
#include "request/request.h"

namespace kvasir {

// One request on its way to the engine and back. Used on the exchange's strand only.
struct KvCall : ApiCall {
  explicit KvCall(const ApiCall& call) : ApiCall(call) {}

  bool over = false;  // The question that was asked last has got its answer, or an error.
  std::shared_ptr<TokenStream> stream;  // While a prompt is computed for a pin.

  void Fail(const ApiError& error) {
    if (std::exchange(over, true)) return;
    ApiCall::Fail(error);
  }
};

// Works on the cache, on the engine thread; false: there is more to do in a later turn.
using KvWork = std::function<bool(KvCache& cache, TimeUs now)>;
// Makes the reply from what KvWork found, on the exchange's strand, or says why there is none.
using KvFormatter = std::function<std::optional<ApiError>(Json* reply)>;

// Runs `work`, and then `then` on the exchange's strand, unless the client has got an error.
void AskCacheThen(const std::shared_ptr<KvCall>& pending, KvWork work, std::function<void()> then);
// Runs `work`, and then replies.
void AskCache(const std::shared_ptr<KvCall>& pending, KvWork work, KvFormatter format);

// The roots under which all blocks are cached that a request may see.
struct VisibleRoots {
  BlockHash own;
  std::optional<BlockHash> key_group;
};
VisibleRoots RootsFor(const KvCall& pending, const std::string& cache_salt);

// What find, pin and unpin ask for: a block by its name, or a prompt.
struct WantedPrefix {
  VisibleRoots visible;
  BlockHash root{};  // One of those, or a named prompt's. For a `hash`, it must first be located.
  std::optional<BlockHash> hash;
  Prompt content;
  std::vector<KvMark> marks;
  std::vector<BlockHash> names;

  KvPrompt prompt() const { return {root, content.tokens, names, {}, marks}; }
  bool has_shared_start() const { return root != visible.own; }
};

// nullptr, having replied, if the request is wrong.
std::shared_ptr<WantedPrefix> ReadWanted(KvCall& pending, KvPrefixRequest* request);

}  // namespace kvasir

#endif  // KVASIR_API_CACHE_KV_CALL_H_
