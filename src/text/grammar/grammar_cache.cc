#include "text/grammar/grammar_cache.h"

#include <utility>

namespace kvasir {

StatusOr<Grammar::Shared> GrammarCache::Get(
    std::string key, const std::function<StatusOr<Grammar::Shared>()>& compile) {
  {
    MutexLock lock(mutex_);
    if (const Grammar::Shared* known = grammars_.Find(key)) return *known;
  }
  // Without the lock: another thread may compile the same grammar, which costs only time.
  KV_ASSIGN_OR_RETURN(Grammar::Shared grammar, compile());
  if (key.size() > kMaxKeyBytes) return grammar;
  MutexLock lock(mutex_);
  grammars_.Put(std::move(key), grammar);
  return grammar;
}

}  // namespace kvasir
