#include "store/records/record_store.h"

#include <fcntl.h>

#include <algorithm>
#include <utility>

#include "base/byte_size.h"
#include "io/file_lock.h"
#include "store/records/erasure_notes.h"
#include "store/records/folder_notes.h"
#include "store/records/old_blocks.h"

namespace kvasir {
namespace {

constexpr int64_t kOutboxBatch = 16;
constexpr int64_t kAuditBatch = 256;

RecordQuery TombstonesFor(const std::vector<Record>& records) {
  std::set<std::string> names;
  for (const Record& record : records) {
    for (const std::string& name : record.TombstoneNames()) names.insert(name);
  }
  return {{}, {names.begin(), names.end()}};
}

// The tombstones of those clears, for the scope and the model of `client`.
std::vector<Record> ClearsKnownElsewhere(const RecordRequest& request, const Record& client) {
  std::vector<Record> tombstones;
  const auto add = [&](const std::string& name, const std::string& model, TimeUs stamp) {
    if (stamp == 0) return;
    tombstones.push_back({name, client.scope, client.owner, client.account, stamp,
                          stamp + kTombstoneLifeUs, "", model});
  };
  add(client.scope, "", request.cleared_at);
  if (!client.model.empty()) add(client.ClearNames()[2], client.model, request.model_cleared_at);
  return tombstones;
}

UnconfirmedDrop FailureOf(const RecordTable& table, const Status& status) {
  return {table.directory(), std::string(MessageOf(status)), /*will_retry=*/false};
}

// The byte of its directory that a server claims for its outbox.
int64_t ByteOfOutbox(const std::string& outbox) {
  return std::strtoll(outbox.substr(0, 15).c_str(), nullptr, 16);
}

// Takes a step of each erasure.
RecordResult ContinueErasures(std::vector<std::shared_ptr<RecordErasure>> erasures,
                              RecordResult result, TimeUs now) {
  std::erase_if(erasures, [&](const auto& erasure) {
    if (erasure->Step(now)) return false;
    result.AddFailures(erasure->failures());
    return true;
  });
  if (erasures.empty()) return result;
  RecordResult unfinished;
  if (!std::ranges::all_of(erasures, &RecordErasure::is_saved) ||
      !std::ranges::all_of(result.failures, &UnconfirmedDrop::will_retry))
    unfinished.failures = {{"", "the erasure could not be saved", /*will_retry=*/false}};
  unfinished.resume = std::bind_front(ContinueErasures, std::move(erasures), std::move(result));
  return unfinished;
}

}  // namespace

// What all places together know about some names.
struct RecordStore::View {
  struct Copy : Record {
    std::string holder;  // Empty if it is this server.
  };

  std::map<std::string, std::vector<Copy>> texts;
  std::map<std::string, Record> tombstones;  // The latest of each name.
  std::set<std::string> asked;               // For these tombstones.
  Failures failures;
  size_t possible_copies = 0;
  bool lacks_outbox = false;  // The local table cannot be read, and erasures may wait there.

  void Add(std::vector<Record> records, TimeUs now, std::vector<std::string> holders = {}) {
    holders.resize(records.size());
    for (size_t i = 0; i < records.size(); ++i) {
      Record& record = records[i];
      if (record.expires_at <= now) continue;
      if (!record.is_tombstone()) {
        std::vector<Copy>& copies = texts[record.name];
        copies.push_back({std::move(record), std::move(holders[i])});
      } else if (Record& latest = tombstones[record.name]; latest.stamp <= record.stamp) {
        latest = std::move(record);
      }
    }
  }

  const Record* TombstoneOf(const Record& text) const {
    for (const std::string& name : text.TombstoneNames()) {
      const auto found = tombstones.find(name);
      if (found != tombstones.end() && found->second.Covers(text)) return &found->second;
    }
    return nullptr;
  }

  TimeUs StampOf(const std::string& name) const {
    return tombstones.contains(name) ? tombstones.at(name).stamp : 0;
  }
};

RecordStore::RecordStore(const Options& options)
    : RecordStore(options, std::make_shared<RecordTable>(options.local),
                  std::make_shared<RecordTable>(RecordTable::Options())) {}

RecordStore::RecordStore(Options options, std::shared_ptr<RecordTable> local,
                         std::shared_ptr<RecordTable> cache)
    : options_(std::move(options)),
      codec_(options_.key),
      outbox_(options_.remote.name.empty() ? "" : codec_.Name("outbox", options_.remote.name)),
      local_(std::move(local)),
      cache_(std::move(cache)),
      remote_(options_.remote) {
  for (const FormerFolder& folder : options_.former)
    formers_.emplace_back(folder, *cache_, remote_);
}

std::vector<RecordStore::Former*> RecordStore::FormersInUse() {
  std::vector<Former*> in_use;
  for (Former& former : formers_) {
    if (!IsFolderNoteClaimed(former.note) && !former.table.IsUnused()) in_use.push_back(&former);
  }
  return in_use;
}

RecordResult RecordStore::Run(const RecordRequest& request, TimeUs now) {
  using enum RecordRequest::Kind;
  now_ = now;
  AdoptNotedErasures();
  const RecordCodec& codec = request.ignores_key ? unkeyed_codec_ : codec_;
  Record record = {"", codec.Name("scope", request.scope), codec.Name("owner", request.owner),
                   codec.Name("account", request.account)};
  if (!request.model.empty()) record.model = codec.Name("model", request.model);
  const std::vector<std::string> clears = record.ClearNames();
  RecordQuery query;
  for (const std::string& id : request.ids)
    query.texts.push_back(codec.Name("text", record.scope + id));
  const TimeUs expires_at = (request.used_at != 0 ? request.used_at : now) + kRecordLifeUs;
  if (request.kind == kRenew) return {.failures = Renew(query.texts, expires_at)};
  query.tombstones = query.texts;
  if (!request.previous_id.empty() && !outbox_.empty())
    query.texts.push_back(codec.Name("text", record.scope + request.previous_id));
  query.tombstones.insert(query.tombstones.end(), clears.begin(), clears.end());
  View view;
  view.Add(ClearsKnownElsewhere(request, record), now);
  Look(query, &view);

  RecordResult result;
  for (const std::string& name : clears)
    result.cleared_at = std::max(result.cleared_at, view.StampOf(name));
  result.may_have_old_blocks = now < old_blocks_until_.value_or(0);
  record.name = query.tombstones.front();
  record.stamp = std::max(now, result.cleared_at + 1);  // The clearing server's clock may be ahead.
  record.expires_at = record.stamp + kTombstoneLifeUs;
  std::vector<std::shared_ptr<RecordErasure>> erasures;
  // An id has one text. Once that is found, an earlier folder that cannot be read has none.
  const bool is_found = request.kind == kDelete && view.texts.contains(record.name);
  const auto erase = [&](const Record& tombstone, bool is_new) {
    const std::optional<TimeUs> deadline = is_new ? std::optional(request.deadline) : std::nullopt;
    erasures.push_back(BeginErasure(tombstone, deadline));
    for (Former* former : FormersInUse()) {
      if (former->table.HasTexts().value_or(!is_found))
        erasures.push_back(std::make_shared<RecordErasure>(former->places, tombstone, deadline));
    }
  };
  if (request.kind == kGet) {
    for (size_t i = 0; i < request.ids.size(); ++i) {
      if (auto text = Read(codec, query.texts[i], &view))
        result.texts[request.ids[i]] = *std::move(text);
    }
    result.failures = std::move(view.failures);
  } else if (request.kind == kPut) {
    record.expires_at = expires_at;
    return Put(std::move(record), request.text, query.texts.back(), view);
  } else if (request.kind == kDelete) {
    // With these fields, the tombstone leads to the text's index key in Redis.
    for (const Record& text : view.texts[record.name]) {
      if (text.scope != record.scope) continue;  // It is corrupt.
      record.owner = text.owner;
      record.model = text.model;
      record.stamp = text.stamp;
      record.expires_at = std::max(record.expires_at, text.expires_at);
    }
    erase(view.tombstones.emplace(record.name, record).first->second, /*is_new=*/false);
  } else {
    record.stamp = std::min(record.stamp, request.ordered_at);
    for (size_t i = 0; i < (request.kind == kClearOwner ? 2 : 1); ++i) {
      record.name = clears[clears.size() - 2 + i];  // The scope, and then the owner.
      erase(record, /*is_new=*/record.stamp >= now);
    }
  }
  return ContinueErasures(std::move(erasures), std::move(result), now);
}

void RecordStore::Look(const RecordQuery& query, View* view) {
  view->asked.insert(query.tombstones.begin(), query.tombstones.end());
  std::vector<RecordTable*> tables = {local_.get(), cache_.get()};
  for (Former* former : FormersInUse()) tables.push_back(&former->table);
  for (RecordTable* table : tables) {
    StatusOr<std::vector<Record>> found = table->Find(query);
    if (found.ok()) {
      view->Add(*std::move(found), now_);
    } else {
      view->failures.push_back(FailureOf(*table, found.status()));
      view->lacks_outbox |= table == local_.get() && !outbox_.empty();
    }
  }
  if (outbox_.empty()) return;
  RemoteRecords::Found found = remote_.Find(query, now_);
  view->Add(std::move(found.records), now_, std::move(found.holders));
  view->failures.insert(view->failures.end(), found.failures.begin(), found.failures.end());
  view->possible_copies = found.possible_copies;
}

// Returns an empty text if it was erased.
std::optional<std::string> RecordStore::Read(const RecordCodec& codec, const std::string& name,
                                             View* view) {
  std::vector<View::Copy> copies = std::exchange(view->texts[name], {});
  std::optional<std::string> text;
  Record* best = nullptr;
  std::vector<std::string> holders, corrupt_holders;
  for (View::Copy& copy : copies) {
    std::optional<std::string> opened = codec.Open(copy);
    if (!copy.holder.empty())
      (opened.has_value() ? holders : corrupt_holders).push_back(copy.holder);
    if (!opened.has_value()) {
      ++corrupt_count_;
      if (options_.log) options_.log("warning: a copy of a stored response is corrupt");
    } else if (best == nullptr || copy.expires_at > best->expires_at) {
      best = &copy;
      text = std::move(opened);
    }
  }
  if (best == nullptr) {
    if (view->tombstones.contains(name)) return "";
    if (!copies.empty())
      view->failures.push_back({copies[0].holder, "its copy of the response is corrupt", false});
    return std::nullopt;
  }
  const std::vector<std::string> clears = best->ClearNames();
  if (!view->asked.contains(clears.back())) Look({{}, clears}, view);
  if (const Record* const tombstone = view->TombstoneOf(*best)) {
    if (!outbox_.empty()) RepeatErasure(*tombstone);
    return "";
  }
  if (view->lacks_outbox) return std::nullopt;
  // No node confirms this server's own copy, and one that has not answered may have its tombstone.
  if (remote_.has_etcd() && holders.empty() && !view->failures.empty()) return std::nullopt;
  best->checksum = ChecksumOf(*best);
  for (const std::string& holder : corrupt_holders) remote_.Replace(*best, holder, now_);
  const bool lacks_copies = holders.size() + corrupt_holders.size() < view->possible_copies;
  const bool may_copy = is_shared() && options_.gets_new_texts && &codec == &codec_;
  if (view->failures.empty() && lacks_copies && may_copy) remote_.Store(*best, holders, now_);
  return text;
}

RecordResult RecordStore::Put(Record record, const std::string& text, const std::string& previous,
                              const View& view) {
  if (view.tombstones.contains(record.name))
    return {.failures = {{"", "its id was deleted", false}}};
  if (view.texts.contains(record.name)) return {};  // An answer that was handed over may end twice.
  if (text.size() + RecordTable::kRowBytes > kMaxRecordBytes) {
    return {.failures = {{"", "it is larger than " + ShownBytes(kMaxRecordBytes), false}}};
  }
  codec_.Seal(text, &record);
  record.checksum = ChecksumOf(record);
  // A conversation stays on the same members, so that their quotas displace it as a whole.
  std::vector<std::string> preferred;
  if (view.texts.contains(previous)) {
    for (const View::Copy& copy : view.texts.at(previous)) preferred.push_back(copy.holder);
  }
  RemoteRecords::Merged merged;
  if (!outbox_.empty()) merged = SendText(record, preferred);
  if (merged.complete) return {};
  const Status status = local_->Merge(record, is_shared() ? outbox_ : "").status();
  if (status.ok() || merged.copies > 0) return {};
  return {.failures = {FailureOf(*local_, status)}, .may_be_stored = !merged.failures.empty()};
}

RemoteRecords::Merged RecordStore::SendText(const Record& text,
                                            const std::vector<std::string>& preferred) {
  RemoteRecords::Merged merged = remote_.Store(text, preferred, now_);
  if (!is_shared()) {
    outbox_problem_.clear();
  } else if (merged.complete) {
    outbox_problem_.clear();
    local_->EndStoreProblem();
    cache_->Merge(text).IgnoreError();
  } else if (!merged.failures.empty() && outbox_problem_.empty()) {
    outbox_problem_ =
        fmt::format("stored responses wait in {} for {}: {}",
                    options_.local.directory.empty() ? "memory" : options_.local.directory,
                    merged.failures.front().address, merged.failures.front().reason);
    options_.log(outbox_problem_);
  }
  return merged;
}

RecordStore::Failures RecordStore::Renew(const std::vector<std::string>& names, TimeUs expires_at) {
  Failures failures = outbox_.empty() ? Failures() : remote_.Renew(names, expires_at, now_);
  cache_->Renew(names, expires_at, now_).IgnoreError();
  std::vector<RecordTable*> tables = {local_.get()};
  for (Former* former : FormersInUse()) tables.push_back(&former->table);
  for (RecordTable* table : tables) {
    if (const Status status = table->Renew(names, expires_at, now_); !status.ok())
      failures.push_back(FailureOf(*table, status));
  }
  return failures;
}

std::shared_ptr<RecordErasure> RecordStore::BeginErasure(const Record& tombstone,
                                                         std::optional<TimeUs> deadline) {
  std::erase_if(erasures_, [](const auto& each) { return each.second.expired(); });
  auto erasure = std::make_shared<RecordErasure>(places_, tombstone, deadline);
  erasures_[tombstone.name] = erasure;
  return erasure;
}

// For a tombstone that some place has missed. True if its first step has completed it.
bool RecordStore::RepeatErasure(const Record& tombstone) {
  if (!erasures_[tombstone.name].expired()) return false;
  const std::shared_ptr<RecordErasure> erasure = BeginErasure(tombstone, /*deadline=*/std::nullopt);
  if (!erasure->Step(now_)) return erasure->is_complete();
  repeated_.push_back(erasure);
  return false;
}

// False if none is under way.
bool RecordStore::StepRepeatedErasure() {
  if (repeated_.empty()) return false;
  if (!repeated_.back()->Step(now_)) repeated_.pop_back();
  return true;
}

// What another or an earlier process could not save waits here too, and hides its texts.
void RecordStore::AdoptNotedErasures() {
  const std::set<std::string> known = std::exchange(adopted_notes_, {});
  for (const Record& tombstone : NotedErasures(options_.local.directory)) {
    if (tombstone.expires_at <= now_) {
      RemoveErasureNote(options_.local.directory, tombstone);
    } else if (known.contains(tombstone.Encode()) || cache_->Merge(tombstone, kUnsaved).ok()) {
      adopted_notes_.insert(tombstone.Encode());
    }
  }
}

// Tries the oldest erasure that waits only in memory. True if more is to do at once.
bool RecordStore::RepeatUnsavedErasure() {
  const auto oldest = [this] {
    int64_t cursor = 0;
    return cache_->List(kUnsaved, 1, &cursor).value_or(std::vector<Record>());
  };
  const std::vector<Record> waiting = oldest();
  if (waiting.empty()) unsaved_pause_.Reset();
  if (waiting.empty() || unsaved_pause_.Lasts(now_)) return false;
  RepeatErasure(waiting.front());
  const std::vector<Record> left = oldest();
  if (left.empty() || left.front().name != waiting.front().name) return true;
  unsaved_pause_.Begin(now_);
  return !repeated_.empty();
}

// Also moves the records that wait there for a remote store to the local table, unless the server of
// another store has claimed them. True if more is to do.
bool RecordStore::TendFormer(RecordTable& former) {
  const Descriptor folder(::open(former.directory().c_str(), O_RDONLY | O_CLOEXEC));
  const bool can_send = !outbox_.empty() && !local_->directory().empty();
  std::vector<Record> moved;
  for (const std::string& outbox : can_send ? former.Outboxes() : std::vector<std::string>()) {
    if (UseOfByte(folder.get(), ByteOfOutbox(outbox)) == FileUse::kUsed) continue;
    int64_t cursor = 0;
    for (const Record& listed : former.List(outbox, 1, &cursor).value_or(std::vector<Record>())) {
      const std::vector<Record> whole =
          listed.is_tombstone() ? std::vector{listed}
                                : former.Find({{listed.name}, {}}).value_or(std::vector<Record>());
      if (!whole.empty() && local_->Merge(whole.front(), outbox).ok()) moved.push_back(listed);
    }
  }
  return (!moved.empty() && former.MarkSent(moved).ok()) || former.Tend(now_);
}

// While the remote store works, no text is written here, so nothing else would end a past failure.
void RecordStore::ProbeOutbox() {
  if (probe_pause_.Lasts(now_)) return;
  if (local_->ProbeWrite()) {
    probe_pause_.Reset();
  } else {
    probe_pause_.Begin(now_);
  }
}

// Takes over what waits for an earlier value of --kv-remote. Servers with different stores may share
// the directory, so each locks one byte of it, at an offset that stands for its outbox.
void RecordStore::AdoptOutboxes() {
  const int folder =
      outbox_lock_.emplace(::open(options_.local.directory.c_str(), O_RDONLY | O_CLOEXEC)).get();
  const bool is_claimed = ClaimByte(folder, ByteOfOutbox(outbox_));
  for (const std::string& other : local_->Outboxes()) {
    if (other == outbox_ || UseOfByte(folder, ByteOfOutbox(other)) == FileUse::kUsed) continue;
    if (folder >= 0 && (!is_claimed || LockReachOf(folder) != LockReach::kLocalDisk)) {
      options_.log(
          "warning: stored responses and deletions wait for another --kv-remote, and stay for it, "
          "because its server may run on another machine");
    } else if (local_->RenameOutbox(other, outbox_).ok()) {
      options_.log("stored responses and deletions that waited for another --kv-remote now go to " +
                   options_.remote.name);
    }
  }
}

RecordNumbers RecordStore::numbers() const {
  RecordNumbers numbers = local_->numbers();
  if (numbers.problem.empty()) numbers.problem = former_problem_;
  if (numbers.problem.empty())
    numbers.problem = remote_problem_.empty() ? outbox_problem_ : remote_problem_;
  numbers.corrupt_count = corrupt_count_;
  return numbers;
}

bool RecordStore::Tend(TimeUs now) {
  now_ = now;
  AdoptNotedErasures();
  if (options_.reports_old_blocks && !old_blocks_until_.has_value()) {
    const std::string& directory = options_.kv_directory;
    old_blocks_until_ = !outbox_.empty()    ? OldBlocksUntil(remote_, codec_, now)
                        : directory.empty() ? 0
                                            : OldBlocksUntil(directory);
  }
  bool has_more = local_->Tend(now) || cache_->Tend(now);
  former_problem_.clear();
  for (Former* former : FormersInUse()) {
    has_more = has_more || TendFormer(former->table);
    if (former_problem_.empty()) former_problem_ = former->table.numbers().problem;
  }
  log_.Note(local_->numbers(), now);
  if (has_more || StepRepeatedErasure() || RepeatUnsavedErasure()) return true;
  if (outbox_.empty()) return false;
  ProbeOutbox();
  if (!outbox_lock_.has_value()) AdoptOutboxes();
  if (options_.gets_new_texts) FollowRefusal();
  if (SendOutbox()) return true;
  for (const Record& tombstone : ErasedElsewhere(*cache_, &cache_cursor_))
    cache_->Merge(tombstone).IgnoreError();
  if (!is_shared()) {
    for (const Record& tombstone : ErasedElsewhere(*local_, &local_cursor_))
      RepeatErasure(tombstone);
  }
  remote_problem_ = remote_.FindProblem(now);
  return false;
}

// The first check comes before the first text, so that the log and a router learn where texts go.
void RecordStore::FollowRefusal() {
  if (!remote_.has_verdict()) remote_.CheckMembers(now_);
  if (std::exchange(logged_refusal_, remote_.refusal()) == remote_.refusal()) return;
  if (is_shared()) return options_.log("new stored responses go to " + options_.remote.name);
  options_.log(fmt::format(
      "new stored responses stay on this server, because {}. A router finds them here; to share "
      "them among servers, give --responses postgresql://...",
      remote_.refusal()));
}

void RecordStore::Flush(TimeUs now) {
  now_ = now;
  outbox_cursor_ = 0;
  outbox_pause_.Reset();
  unsaved_pause_.Reset();
  for (bool more = true; more;)
    more = StepRepeatedErasure() || RepeatUnsavedErasure() || (!outbox_.empty() && SendOutbox());
  int64_t cursor = 0;
  if (options_.log && !cache_->List(kUnsaved, 1, &cursor).value_or(std::vector<Record>()).empty()) {
    options_.log(
        fmt::format("some deletions could not be saved in {}; repeat them after the next start",
                    options_.local.directory));
  }
  if (outbox_.empty()) return;
  cursor = 0;
  if (options_.local.directory.empty() &&
      !local_->List(outbox_, 1, &cursor).value_or(std::vector<Record>()).empty()) {
    options_.log(
        fmt::format("some stored responses or deletions have not reached {}, and are lost without "
                    "a writable state folder",
                    options_.remote.name));
  }
}

// Sends one batch. True if the next one should follow at once.
bool RecordStore::SendOutbox() {
  const std::vector<Record> batch =
      local_->List(outbox_, kOutboxBatch, &outbox_cursor_).value_or(std::vector<Record>());
  if (batch.empty()) {
    outbox_pause_.Reset();
    return false;
  }
  View view;
  Look(TombstonesFor(batch), &view);
  if (view.failures.size() < std::exchange(down_count_, view.failures.size()))
    outbox_pause_.Reset();
  const bool pauses = outbox_pause_.Lasts(now_);
  std::vector<Record> sent;
  bool progress = false;
  for (const Record& record : batch) {
    if (record.is_tombstone()) {
      progress |= !pauses && RepeatErasure(record);
    } else if (view.TombstoneOf(record) != nullptr) {
      sent.push_back(record);
    } else if (!pauses && view.possible_copies > 0) {
      for (const Record& text : local_->Find({{record.name}, {}}).value_or(std::vector<Record>())) {
        if (SendText(text, {}).complete) sent.push_back(record);
        if (!is_shared()) progress |= local_->MarkKept(text.name).ok();
      }
    }
  }
  progress |= local_->MarkSent(sent).ok() && !sent.empty();
  if (!progress && !pauses && outbox_cursor_ == 0) outbox_pause_.Begin(now_);
  return progress || !repeated_.empty();
}

// The remote store's tombstones for the next texts of a table. Those must go here too, or they would
// return once the store is down or has forgotten.
std::vector<Record> RecordStore::ErasedElsewhere(RecordTable& table, int64_t* cursor) {
  std::vector<Record> batch = table.List("", kAuditBatch, cursor).value_or(std::vector<Record>());
  std::erase_if(batch, [](const Record& record) { return record.is_tombstone(); });
  if (batch.empty()) return {};
  View view;
  view.Add(remote_.Find(TombstonesFor(batch), now_).records, now_);
  std::vector<Record> tombstones;
  for (const Record& text : batch) {
    if (const Record* const tombstone = view.TombstoneOf(text)) tombstones.push_back(*tombstone);
  }
  return tombstones;
}

}  // namespace kvasir
