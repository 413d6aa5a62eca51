// KvErasure: one clear of saved KV, from the order until every store has answered.
//
// A clear of all salts drops the client's owners (root_owners.h). KV that a release before 0.6.0 has
// saved lacks the owners that span models, so each store is then searched for such KV. If it has some,
// or cannot say, the client's roots in the model's other KV types are dropped too, and the search is
// repeated. What it still finds is reported.
// Thread: one at a time. It reads no clock.
#ifndef KVASIR_STORE_KV_ERASURE_H_
#define KVASIR_STORE_KV_ERASURE_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/clock.h"
#include "kv/block_hash.h"
#include "store/block_store.h"
#include "store/root_owners.h"

namespace kvasir {

// Names the root of a named prompt. Stored KV is named after it, so it must stay the same in all releases.
inline std::string SaltOfPrompt(const std::string& name) { return "prompt " + name; }

struct KvClearOrder {
  static KvClearOrder OfPrompt(const std::string& name) {
    return {.salt = SaltOfPrompt(name), .prompt = name};
  }

  std::string salt;  // With `all_salts`, that of the client's requests without a cache_salt.
  bool all_salts = false;
  std::string model = {};  // The only model whose KV goes. Empty: every model.
  // The salt of the client's group, if the clear covers that. The group is an owner of its own.
  std::string key_group_salt = {};
  std::string prompt = {};  // The named prompt whose root goes, with its converted texts; or empty.

  // `salt`, and that of the group if there is one. The order means the same for each.
  std::vector<std::string> Salts() const;
  // The owners to drop that span models and types. They need no model.
  std::vector<BlockHash> Owners() const;
  // Those, and the roots and owners in one model, apart from the roots that only a process's
  // RootOwners knows.
  std::vector<BlockHash> Roots(const RootOfSalt& root) const;
  // What KV without an owner may be under. nullopt unless `all_salts` is set.
  std::optional<std::vector<BlockHash>> OldRoots(std::span<const RootOfSalt> other_kv_types) const;
};

class KvErasure {
 public:
  struct Place {
    BlockStore::Kind kind;
    UnconfirmedDrop drop;
  };

  // Drops `roots`. The stores must outlive this object. Without `old_roots`, no store is searched.
  KvErasure(std::span<BlockStore* const> stores, const std::vector<BlockHash>& roots,
            std::optional<std::vector<BlockHash>> old_roots, TimeUs patience_us);

  // Takes the next steps. True if all stores have answered, or the patience has ended. The patience
  // counts from the first call, because no search begins before it.
  bool Poll(TimeUs now);
  // The places that may still have some of the KV, each with a reason. A retry is promised only if
  // it outlasts a restart.
  std::vector<Place> NotReached() const;

 private:
  struct Progress {
    BlockStore* store = nullptr;
    std::vector<BlockHash> unconfirmed;
    std::vector<std::shared_ptr<const OwnerlessSearch>> searches = {};
    std::vector<UnconfirmedDrop> given_up = {};  // Waiting would not change these.
    bool has_searched = false;                   // Since the last drop.
    bool has_dropped_old = false;
  };

  bool Advance(Progress& progress, TimeUs waited_us) const;

  std::vector<Progress> progress_;
  const std::optional<std::vector<BlockHash>> old_roots_;
  const TimeUs patience_us_;
  std::optional<TimeUs> first_poll_at_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_KV_ERASURE_H_
