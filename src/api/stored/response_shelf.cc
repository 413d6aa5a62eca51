#include "api/stored/response_shelf.h"

#include <algorithm>
#include <memory>

#include "api/call.h"

namespace kvasir {

ValueKey KeyOfResponse(const BlockHash& root, std::string_view id) {
  ValueKey key = {.root = root, .name = {}, .removable = true};
  std::ranges::copy(id.substr(0, key.name.bytes.size()), key.name.bytes.begin());
  return key;
}

void ResponseShelf::Put(const ApiCall& call, const ValueKey& key, std::string record,
                        std::function<void()> then) {
  const Name name = {key.root, key.name};
  const auto value = std::make_shared<const std::string>(std::move(record));
  {
    MutexLock lock(mutex_);
    Keep({name, value});
  }
  const auto finish = [this, name, then = std::move(then)](bool stored) {
    {
      MutexLock lock(mutex_);
      if (const auto found = copies_.find(name); found != copies_.end())
        found->second->is_stored = stored;
    }
    then();
  };
  const auto done = [exchange = call.exchange, finish](bool stored) {
    exchange->Post([finish, stored] { finish(stored); });
  };
  Engine& engine = *call.model->engine;
  if (!engine.keeps_values() || !engine.PutValue(key, value, done).ok()) finish(false);
}

void ResponseShelf::Get(const ApiCall& call, const ValueKey& key, bool confirm, TimeUs patience_us,
                        std::function<void(StoredValue)> then) {
  const Name name = {key.root, key.name};
  const uint64_t erasures_before = erasures();
  const std::optional<Copy> copy = Use(name);
  Engine& engine = *call.model->engine;
  const auto fails = [](const BlockStore* store) { return !store->problem().empty(); };
  const bool is_known =
      copy.has_value() && (copy->record == nullptr || !copy->is_stored || !confirm ||
                           std::ranges::any_of(engine.stores(), fails));
  const auto done = [this, exchange = call.exchange, name, erasures_before,
                     then](const StoredValue& record) {
    exchange->Post([this, name, erasures_before, then, record] {
      if (record != nullptr) {
        MutexLock lock(mutex_);
        if (erasures_ == erasures_before) Keep({name, record, /*is_stored=*/true});
      }
      then(record);
    });
  };
  if (!is_known && patience_us > 0 && engine.keeps_values() &&
      engine.GetValue(key, patience_us, done).ok()) {
    return;
  }
  const StoredValue record = copy.has_value() ? copy->record : nullptr;
  if (record != nullptr && copy->is_stored) engine.TouchValue(key, record->size()).IgnoreError();
  call.exchange->Post([then = std::move(then), record] { then(record); });
}

Status ResponseShelf::Remove(const ApiCall& call, const ValueKey& key, size_t bytes) {
  Engine& engine = *call.model->engine;
  if (engine.keeps_values()) KV_RETURN_IF_ERROR(engine.RemoveValue(key, bytes));
  MutexLock lock(mutex_);
  ++erasures_;
  Keep({{key.root, key.name}, nullptr});
  return OkStatus();
}

void ResponseShelf::Clear(const BlockHash& root) {
  MutexLock lock(mutex_);
  ++erasures_;
  for (auto at = copies_.lower_bound({root, {}}); at != copies_.end() && at->first.first == root;) {
    Forget((at++)->first);
  }
}

std::optional<ResponseShelf::Copy> ResponseShelf::Use(const Name& name) {
  MutexLock lock(mutex_);
  const auto found = copies_.find(name);
  if (found == copies_.end()) return std::nullopt;
  by_use_.splice(by_use_.end(), by_use_, found->second);
  return *found->second;
}

void ResponseShelf::Keep(Copy copy) {
  Forget(copy.name);
  if (copy.bytes() > kMemoryBytes) return;
  bytes_ += copy.bytes();
  while (bytes_ > kMemoryBytes) Forget(by_use_.front().name);
  const auto at = by_use_.insert(by_use_.end(), std::move(copy));
  copies_.emplace(at->name, at);
}

void ResponseShelf::Forget(const Name& name) {
  const auto found = copies_.find(name);
  if (found == copies_.end()) return;
  bytes_ -= found->second->bytes();
  by_use_.erase(found->second);
  copies_.erase(found);
}

uint64_t ResponseShelf::erasures() {
  MutexLock lock(mutex_);
  return erasures_;
}

}  // namespace kvasir
