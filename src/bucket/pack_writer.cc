#include "bucket/pack_writer.h"

#include <algorithm>
#include <cstdint>
#include <cstring>
#include <numeric>
#include <optional>
#include <set>
#include <span>
#include <utility>

namespace kvasir {
namespace {

constexpr TimeUs kPackLingerUs = 10'000'000, kFlushLingerUs = 30'000;
// A note should not expire much earlier than its newest pack.
constexpr TimeUs kNotePauseUs = 10'000'000;
constexpr size_t kMaxOpenPacks = 512, kMaxFailedRenewals = 4096;

}  // namespace

PackWriter::PackWriter(Options options, ThreadedStore& store, S3Client& client, PackIndex& index,
                       const BlockCodec& codec, StoreNumbers& totals)
    : options_(std::move(options)),
      store_(store),
      client_(client),
      index_(index),
      codec_(codec),
      totals_(totals) {}

void PackWriter::Add(StoreOffer offer, TimeUs now) {
  const std::string folder = index_.FolderOf(offer.root, offer.run, offer.name);
  const uint32_t index = offer.index % kRunBlocks;
  auto open = std::ranges::find_if(open_, [&](const std::shared_ptr<Staged>& each) {
    return each->pack.end() == index && each->pack.group == offer.group &&
           each->pack.folder == folder && each->member == offer.member;
  });
  if (open == open_.end()) {
    open = open_.insert(open, std::make_shared<Staged>(
                                  Staged{offer.root, offer.member, {folder, offer.group, index}}));
    index_.Stage((*open)->pack);
  }
  Staged& staged = **open;
  const std::span<const std::byte> sealed = offer.Sealed(codec_);
  std::optional<BlockBuffer> copy = options_.staging->Take();
  if (copy.has_value()) std::memcpy(copy->bytes().data(), sealed.data(), sealed.size());
  staged.borrows |= !copy.has_value();
  staged.blocks.push_back(copy.has_value() ? *std::move(copy) : std::move(offer.buffer));
  if (offer.receipt != nullptr) staged.receipts.push_back(std::move(offer.receipt));
  staged.pack.Append(codec_.StoredName(offer.name, offer.group));
  if (offer.holders != 0 && index + 1 == kRunBlocks) index_.NoteMerge(offer.name);
  staged.grown_at = now;
  const bool is_new_run = staged.pack.first == 0 && offer.holders == 0;
  staged.due_at = is_new_run && staged.pack.end() == kRunBlocks ? now : now + kPackLingerUs;
}

// The blocks of a long prompt come in several turns of the engine, and should still fill packs.
void PackWriter::Flush() {
  for (const std::shared_ptr<Staged>& staged : open_) {
    staged->due_at = std::min(staged->due_at, staged->grown_at + kFlushLingerUs);
  }
}

void PackWriter::Work(TimeUs now) {
  std::set<BlockHash> due_roots;
  bool lacks_memory = false;
  for (const std::shared_ptr<Staged>& staged : open_) {
    if (now >= staged->due_at) due_roots.insert(staged->root);
    lacks_memory |= staged->borrows;
  }
  using RootAndMember = std::pair<BlockHash, std::optional<BlockHash>>;
  std::map<RootAndMember, std::vector<std::shared_ptr<Staged>>> going;
  for (auto next = open_.begin(); next != open_.end();) {
    const std::shared_ptr<Staged> staged = *next;
    const bool is_dropped = store_.IsBeingDropped(staged->root);
    // Without an upload, no memory will become free for the offers that this pack holds up.
    const bool holds_up = staged->borrows && request_count_ == 0 && going.empty();
    const bool is_complete = staged->pack.end() == kRunBlocks;
    const bool is_half_due = now >= std::midpoint(staged->grown_at, staged->due_at);
    const bool goes =
        due_roots.contains(staged->root) ? is_complete || is_half_due : is_complete && lacks_memory;
    if (!is_dropped && !holds_up && !goes && open_.size() <= kMaxOpenPacks) {
      ++next;
      continue;
    }
    next = open_.erase(next);
    is_dropped ? Discard(*staged) : going[{staged->root, staged->member}].push_back(staged);
  }
  for (auto& [key, packs] : going)
    BeginBatch(std::make_shared<Batch>(Batch{key.first, key.second, std::move(packs)}));
  if (failed_renewals_.empty() || repeats_renewal_ || renewal_pause_.Lasts(now)) return;
  repeats_renewal_ = true;
  Renew(failed_renewals_.front().first, failed_renewals_.front().second, /*is_repeated=*/true);
  failed_renewals_.pop_front();
}

void PackWriter::BeginBatch(const std::shared_ptr<Batch>& batch) {
  batch->joins_packs = std::ranges::any_of(
      batch->packs, [this](const auto& staged) { return index_.HasPacks(staged->pack.folder); });
  AfterNote(batch->root, batch->member, [this, batch](bool may_write) {
    for (const auto& staged : batch->packs) may_write ? Upload(staged, batch) : Discard(*staged);
  });
}

void PackWriter::Upload(const std::shared_ptr<Staged>& staged,
                        const std::shared_ptr<Batch>& batch) {
  S3Request request = {S3Kind::kPut, staged->pack.key()};
  for (const BlockBuffer& block : staged->blocks) {
    request.parts.push_back(block.bytes().first(codec_.sealed_bytes(staged->pack.group)));
  }
  ++batch->upload_count;
  Send(staged->root, std::move(request), [this, staged, batch](const S3Reply& reply) {
    staged->blocks.clear();
    if (reply.error.ok()) {
      index_.Unstage(staged->pack, /*is_saved=*/true);
    } else {
      Discard(*staged);
      std::erase(batch->packs, staged);
    }
    if (--batch->upload_count == 0) EndBatch(batch);
  });
}

// This check joins none that is in flight, because that may be older than the packs.
void PackWriter::EndBatch(const std::shared_ptr<Batch>& batch) {
  if (batch->packs.empty() && store_.IsBeingDropped(batch->root)) return;
  const std::string key = NoteKey(batch->root, batch->member);
  const auto end = [this, batch, key](bool is_there) {
    if (!is_there) written_notes_.Erase(key);  // The root's next use writes it.
    for (const auto& staged : batch->packs) End(*staged, /*is_saved=*/true);
  };
  if (key.empty() || batch->joins_packs) return end(true);
  CheckNote({batch->root, key, /*follows_packs=*/true, end});
}

void PackWriter::Discard(const Staged& staged) {
  index_.Unstage(staged.pack, /*is_saved=*/false);
  End(staged, /*is_saved=*/false);
}

void PackWriter::End(const Staged& staged, bool is_saved) {
  const size_t count = staged.pack.end() - staged.pack.first;
  (is_saved ? totals_.stored_blocks : totals_.dropped_blocks) += count;
  if (!is_saved) return;
  totals_.written_bytes += count * codec_.sealed_bytes(staged.pack.group);
  for (const auto& receipt : staged.receipts) receipt->store(true);
}

void PackWriter::NoteUse(const BlockHash& root, const std::optional<BlockHash>& member,
                         const std::vector<std::string>& old_packs) {
  if (old_packs.empty() && written_notes_.Find(NoteKey(root, member)) != nullptr) return;
  AfterNote(root, member, [this, root, old_packs](bool may_write) {
    if (!may_write) return;
    for (const std::string& key : old_packs) Renew(root, key, /*is_repeated=*/false);
  });
}

void PackWriter::Renew(const BlockHash& root, const std::string& key, bool is_repeated) {
  Send(root, {S3Kind::kCopy, key}, [this, root, key, is_repeated](const S3Reply& reply) {
    if (is_repeated) repeats_renewal_ = false;
    if (reply.status == 404) index_.DoubtRoot(key);
    if (reply.error.ok() || reply.status == 404 || store_.IsBeingDropped(root)) {
      if (!is_repeated) return;
      renewal_pause_.Reset();
      if (failed_renewals_.empty()) renewal_failure_ = OkStatus();
      return;
    }
    renewal_failure_ = reply.error;
    if (failed_renewals_.size() < kMaxFailedRenewals) failed_renewals_.emplace_back(root, key);
    const TimeUs now = SteadyClock().Now();
    if (!renewal_pause_.Lasts(now)) renewal_pause_.Begin(now);
  });
}

// Empty if the root has no owners.
std::string PackWriter::NoteKey(const BlockHash& root,
                                const std::optional<BlockHash>& member) const {
  OwnersNote note = {codec_.StoredRoot(root)};
  for (const BlockHash& owner : options_.owners->OwnersOf(root, member)) {
    note.owners.push_back(OwnersNote::ShortName(codec_.StoredRoot(owner)));
  }
  return note.owners.empty() ? "" : note.key();
}

void PackWriter::AfterNote(const BlockHash& root, const std::optional<BlockHash>& member,
                           std::function<void(bool)> then) {
  if (store_.IsBeingDropped(root)) return then(false);
  const std::string key = NoteKey(root, member);
  if (key.empty()) return then(true);
  const auto [waiting, is_new] = after_notes_.try_emplace(key);
  waiting->second.push_back(std::move(then));
  if (!is_new) return;
  const auto end = [this, root, key](bool is_there) {
    const auto ended = after_notes_.extract(key);
    for (const auto& each : ended.mapped()) each(is_there && !store_.IsBeingDropped(root));
  };
  CheckNote({root, key, /*follows_packs=*/false, end});
}

void PackWriter::CheckNote(const NoteCheck& check) {
  const TimeUs* const written_at = written_notes_.Find(check.key);
  const bool is_recent = written_at != nullptr && SteadyClock().Now() < *written_at + kNotePauseUs;
  // The last sweep of a clear would spare a note with a new date.
  if (is_recent || store_.IsBeingDropped(check.root)) return ReadNote(check);
  WriteNote(check, /*is_missing=*/false);
}

void PackWriter::WriteNote(const NoteCheck& check, bool is_missing) {
  // Also if it fails, so that hits do not repeat a refused write.
  written_notes_.Put(check.key, SteadyClock().Now());
  const auto done = [this, check, is_missing](const S3Reply& reply) {
    reply.is_throttled() && !is_missing ? ReadNote(check) : check.done(reply.error.ok());
  };
  Send(check.root, {.kind = S3Kind::kPut, .key = check.key, .outlasts_throttling = is_missing},
       done, check.follows_packs);
}

void PackWriter::ReadNote(const NoteCheck& check) {
  const auto done = [this, check](const S3Reply& reply) {
    reply.error.ok() ? check.done(true) : WriteNote(check, /*is_missing=*/true);
  };
  Send(check.root, {S3Kind::kGet, check.key}, done, check.follows_packs);
}

// A clear also waits for the requests about a note, because their batch would follow it otherwise.
void PackWriter::Send(const BlockHash& root, S3Request request,
                      std::function<void(const S3Reply&)> done, bool outlasts_clear) {
  const LateWrites::Write write = store_.BeginWrite(root, request.key);
  ++request_count_;
  if (!outlasts_clear) request.is_unwanted = [this, root] { return store_.IsBeingDropped(root); };
  if (!request.key.starts_with(kNotesFolder)) {
    request.on_lost = [this, write] { store_.NoteLostWrite(write); };
  }
  request.done = [this, write, done = std::move(done)](const S3Reply& reply) {
    store_.EndWrite(write);
    --request_count_;
    done(reply);
  };
  client_.Send(std::move(request));
}

TimeUs PackWriter::NextDue() const {
  TimeUs due_at = failed_renewals_.empty() || repeats_renewal_ ? kNever : renewal_pause_.until();
  for (const std::shared_ptr<Staged>& staged : open_) due_at = std::min(due_at, staged->due_at);
  return due_at;
}

}  // namespace kvasir
