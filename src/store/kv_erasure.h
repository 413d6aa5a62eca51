// KvErasure: carries out one request to clear saved KV, and waits until every store has answered.
//
// Stores group KV blocks by their *root*: a hash of the model, the KV type and a salt, which keeps
// clients apart. An *owner* is a hash that stands for several roots, such as all those of one API
// key (root_owners.h). To *drop* a root or an owner is to delete all blocks under it.
//
// A clear of all of a client's salts drops the client's owners. That misses KV that a release
// before 0.6.0 has saved, because those releases noted no owner that spans models and KV types. So:
//
//   1. Each store is searched for such *ownerless* KV.
//   2. If it has some, or cannot say, the *old roots* are dropped too. Those are the client's roots
//      in the model's other KV types.
//   3. The search is repeated, and NotReached reports what it still finds.
//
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

// The salt of the KV of a named prompt, which is a prompt that the server keeps under a name.
// The roots of stored KV depend on it, so it must stay the same in all releases.
inline std::string SaltOfPrompt(const std::string& name) { return "prompt " + name; }

// Which KV a clear is to erase.
struct KvClearOrder {
  static KvClearOrder OfPrompt(const std::string& name) {
    return {.salt = SaltOfPrompt(name), .prompt = name};
  }

  // The salt whose KV is erased. With `all_salts`, it identifies the client: it is the salt of the
  // client's requests without a cache_salt.
  std::string salt;
  bool all_salts = false;
  std::string model = {};  // Only this model's KV is erased. Empty: that of every model.
  // API keys in a group share KV under the group's salt. Empty if the clear does not cover that KV.
  std::string key_group_salt = {};
  // The named prompt whose KV and converted documents are erased. Empty for other clears.
  std::string prompt = {};

  // `salt`, and `key_group_salt` if there is one. The clear treats both alike.
  std::vector<std::string> Salts() const;
  // The owners to drop. They can be computed without loading a model.
  std::vector<BlockHash> Owners() const;
  // Owners(), and the roots and owners that depend on the model and KV type of `root`. With
  // `all_salts`, it lacks the roots of the client's other salts, which RootOwners::RootsOf knows.
  std::vector<BlockHash> Roots(const RootOfSalt& root) const;
  // The old roots of step 2 above. nullopt unless `all_salts` is set.
  std::optional<std::vector<BlockHash>> OldRoots(std::span<const RootOfSalt> other_kv_types) const;
};

class KvErasure {
 public:
  // A disk or server that has not confirmed the clear.
  struct Place {
    BlockStore::Kind kind;
    UnconfirmedDrop drop;
  };

  // Orders every store to drop `roots`; then call Poll until it returns true. `roots` and
  // `old_roots` are from KvClearOrder. Without `old_roots`, no store is searched. The stores must
  // outlive this object.
  KvErasure(std::span<BlockStore* const> stores, const std::vector<BlockHash>& roots,
            std::optional<std::vector<BlockHash>> old_roots, TimeUs patience_us);

  // Takes the next steps. Returns true if all stores have answered, or `patience_us` have passed
  // since the first call. That does not mean success: NotReached tells the result. A store that is
  // not done after half that time gets the old roots without waiting for its search.
  bool Poll(TimeUs now);
  // Returns the places that may still have some of the KV, each with a reason; empty if the clear
  // is complete. `will_retry` is set only if the retries would also go on after a restart.
  std::vector<Place> NotReached() const;

 private:
  // How far one store has come.
  struct Progress {
    BlockStore* store = nullptr;
    std::vector<BlockHash> unconfirmed;  // Dropped roots that the store is still working on.
    std::vector<std::shared_ptr<const OwnerlessSearch>> searches = {};
    std::vector<UnconfirmedDrop> given_up = {};  // Failed drops that the store will not retry.
    bool has_searched = false;                   // Since the last drop.
    bool has_dropped_old = false;                // Step 2 is done.
  };

  bool Advance(Progress& progress, TimeUs waited_us) const;

  std::vector<Progress> progress_;
  const std::optional<std::vector<BlockHash>> old_roots_;
  const TimeUs patience_us_;
  std::optional<TimeUs> first_poll_at_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_KV_ERASURE_H_
