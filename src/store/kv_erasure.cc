#include "store/kv_erasure.h"

#include <algorithm>
#include <utility>

#include "base/status.h"

namespace kvasir {
namespace {

using Finding = OwnerlessSearch::Result;

// Buckets came with 0.6.0, so their KV had a note.
std::string ReasonOf(Finding finding, bool is_bucket) {
  const char* const kv = is_bucket ? "KV whose note under owners/ was deleted or has expired"
                                   : "KV that a release before 0.6.0 has saved";
  if (finding == Finding::kSome) {
    return fmt::format(
        "it holds {}, whose key is unknown; see {}", kv,
        is_bucket ? R"("Clearing" in BUCKET.md)" : R"("Clearing older KV" in CHANGELOG.md)");
  }
  if (finding == Finding::kRunning) {
    return fmt::format("it is still searching for {}; repeat the clear", kv);
  }
  return fmt::format("it could not be searched for {}; repeat the clear", kv);
}

}  // namespace

std::vector<std::string> KvClearOrder::Salts() const {
  if (key_group_salt.empty()) return {salt};
  return {salt, key_group_salt};
}

std::vector<BlockHash> KvClearOrder::Owners() const {
  std::vector<BlockHash> owners;
  for (const std::string& each : Salts())
    owners.push_back(all_salts ? OwnerInModel(each, model) : OwnerOfSalt(each, model));
  return owners;
}

std::vector<BlockHash> KvClearOrder::Roots(const RootOfSalt& root) const {
  std::vector<BlockHash> roots = Owners();
  for (const std::string& each : Salts()) {
    roots.push_back(root(each));
    if (all_salts) roots.push_back(OwnerInFormat(each, root));
  }
  return roots;
}

std::optional<std::vector<BlockHash>> KvClearOrder::OldRoots(
    std::span<const RootOfSalt> other_kv_types) const {
  if (!all_salts) return std::nullopt;
  std::vector<BlockHash> roots;
  for (const RootOfSalt& root : other_kv_types) {
    roots.push_back(root(salt));
    roots.push_back(OwnerInFormat(salt, root));
  }
  return roots;
}

KvErasure::KvErasure(std::span<BlockStore* const> stores, const std::vector<BlockHash>& roots,
                     std::optional<std::vector<BlockHash>> old_roots, TimeUs patience_us)
    : old_roots_(std::move(old_roots)), patience_us_(patience_us) {
  for (BlockStore* store : stores) {
    for (const BlockHash& root : roots) store->DropRoot(root);
    progress_.push_back({store, roots});
  }
}

bool KvErasure::Poll(TimeUs now) {
  if (!first_poll_at_.has_value()) first_poll_at_ = now;
  const TimeUs waited_us = now - *first_poll_at_;
  bool all_ended = true;
  for (Progress& progress : progress_) all_ended &= Advance(progress, waited_us);
  return all_ended || waited_us >= patience_us_;
}

// Returns whether the store has done its part.
bool KvErasure::Advance(Progress& progress, TimeUs waited_us) const {
  BlockStore& store = *progress.store;
  std::vector<BlockHash>& roots = progress.unconfirmed;
  for (; !roots.empty(); roots.pop_back()) {
    const std::vector<UnconfirmedDrop> drops = store.UnconfirmedDrops(roots.back());
    if (std::ranges::any_of(drops, &UnconfirmedDrop::will_retry)) break;
    progress.given_up.insert(progress.given_up.end(), drops.begin(), drops.end());
  }
  if (!old_roots_.has_value()) return roots.empty();
  if (roots.empty() && !std::exchange(progress.has_searched, true)) {
    progress.searches = store.SearchOwnerless();
  }
  bool has_ended = roots.empty();
  bool has_doubt = false;
  for (const auto& search : progress.searches) {
    const Finding finding = search->result.load();
    has_ended &= finding != Finding::kRunning;
    has_doubt |= finding != Finding::kNone;
  }
  if (progress.has_dropped_old || (has_ended && !has_doubt)) return has_ended;
  // A slow store gets the old roots early, so that its other members confirm them in time.
  if (!has_ended && waited_us < patience_us_ / 2) return false;
  for (const BlockHash& root : *old_roots_) store.DropRoot(root);
  roots.insert(roots.end(), old_roots_->begin(), old_roots_->end());
  progress.searches.clear();
  progress.has_searched = false;
  progress.has_dropped_old = true;
  return false;
}

std::vector<KvErasure::Place> KvErasure::NotReached() const {
  std::vector<Place> places;
  const auto add = [&places](BlockStore::Kind kind, UnconfirmedDrop drop) {
    if (drop.reason.empty()) drop.reason = "it is still at work";
    drop.will_retry &= drop.is_recorded;
    const auto is_same = [&drop](const Place& place) {
      return place.drop.address == drop.address && place.drop.will_retry == drop.will_retry;
    };
    const auto same = std::ranges::find_if(places, is_same);
    if (same == places.end()) {
      places.push_back({kind, std::move(drop)});
    } else if (!drop.will_retry && same->drop.reason.find(drop.reason) == std::string::npos) {
      same->drop.reason += ". Also, " + drop.reason;  // Each needs a remedy of its own.
    }
  };
  for (const Progress& progress : progress_) {
    const BlockStore::Kind kind = progress.store->kind();
    for (const UnconfirmedDrop& drop : progress.given_up) add(kind, drop);
    for (const BlockHash& root : progress.unconfirmed) {
      for (UnconfirmedDrop& drop : progress.store->UnconfirmedDrops(root))
        add(kind, std::move(drop));
    }
    for (const auto& search : progress.searches) {
      const Finding finding = search->result.load();
      if (finding != Finding::kNone)
        add(kind, {search->address, ReasonOf(finding, progress.store->is_bucket()), false});
    }
  }
  return places;
}

}  // namespace kvasir
