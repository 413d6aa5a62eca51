#include "api/cache/old_responses.h"

#include <algorithm>
#include <cstdlib>
#include <utility>

#include "engine/engine.h"
#include "protocol/responses/history.h"

namespace kvasir {
namespace {

constexpr TimeUs kOldResponsePatienceUs = 20'000'000;

bool WasCreatedBefore(const std::string& record, TimeUs time) {
  constexpr std::string_view kMember = "\"created_at\":";  // Only the id and the type precede it.
  const size_t at = record.find(kMember, record.find('\n'));
  return at != std::string::npos &&
         std::strtoll(&record[at + kMember.size()], nullptr, 10) < time / 1'000'000;
}

}  // namespace

void FindOldResponse(const ApiCall& call, const std::string& cache_salt, const std::string& id,
                     TimeUs cleared_at, std::function<void(StatusOr<std::string>)> then) {
  if (call.model->engine == nullptr) return call.exchange->Post([then] { then(std::string()); });
  Engine& engine = *call.model->engine;
  ValueKey key = {
      call.model->root(call.service.SaltOf(call.tenant, cache_salt)), {}, /*removable=*/true};
  std::ranges::copy(id.substr(0, key.name.bytes.size()), key.name.bytes.begin());
  const auto take = [&engine, key, cleared_at, then = std::move(then)](const StoredValue& record,
                                                                       Status status) {
    if (record != nullptr && !WasCreatedBefore(*record, cleared_at)) return then(*record);
    if (record != nullptr) status = engine.RemoveValue(key, record->size());
    status.ok() ? then(std::string()) : then(status);
  };
  const auto post = [exchange = call.exchange, take](const StoredValue& record,
                                                     const Status& status = OkStatus()) {
    exchange->Post([take, record, status] { take(record, status); });
  };
  if (!engine.keeps_values()) return post(nullptr);
  if (const Status status = engine.GetValue(key, kOldResponsePatienceUs, post); !status.ok())
    post(nullptr, status);
}

}  // namespace kvasir
