// GrammarCache: the grammars that were compiled last, by their source.
//
// Clients send the same schema with every request. Its grammar is compiled once, and what its
// matchers learned stays with it.
// Thread: any.
#ifndef KVASIR_TEXT_GRAMMAR_GRAMMAR_CACHE_H_
#define KVASIR_TEXT_GRAMMAR_GRAMMAR_CACHE_H_

#include <cstddef>
#include <functional>
#include <string>

#include "base/lru_cache.h"
#include "base/mutex.h"
#include "text/grammar/grammar.h"

namespace kvasir {

class GrammarCache {
 public:
  static constexpr size_t kMaxGrammars = 16;
  static constexpr size_t kMaxKeyBytes = 64 << 10;  // Larger sources are compiled each time.

  // The grammar that `compile` once returned for this key. Errors are not kept.
  StatusOr<Grammar::Shared> Get(std::string key,
                                const std::function<StatusOr<Grammar::Shared>()>& compile)
      KV_EXCLUDES(mutex_);

 private:
  Mutex mutex_;
  LruCache<std::string, Grammar::Shared> grammars_ KV_GUARDED_BY(mutex_){kMaxGrammars};
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_GRAMMAR_CACHE_H_
