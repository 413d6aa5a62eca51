#include "store/records/record_store.h"

#include <algorithm>
#include <utility>

#include "base/byte_size.h"
#include "store/records/old_blocks.h"

namespace kvasir {
namespace {

constexpr TimeUs kExpiryTurnUs = 60'000'000;
constexpr int64_t kOutboxBatch = 16;
constexpr int64_t kAuditBatch = 256;

RecordQuery TombstonesFor(const std::vector<Record>& records) {
  std::set<std::string> names;
  for (const Record& record : records) {
    for (const std::string& name : record.TombstoneNames()) names.insert(name);
  }
  return {{}, {names.begin(), names.end()}};
}

}  // namespace

// What all places together know about some names.
struct RecordStore::View {
  std::map<std::string, std::vector<Record>> texts;
  std::map<std::string, size_t> remote_copies;
  std::map<std::string, Record> tombstones;  // The latest of each name.
  std::set<std::string> asked;               // For these tombstones.
  Failures failures;
  size_t possible_copies = 0;

  void Add(std::vector<Record> records, TimeUs now) {
    for (Record& record : records) {
      if (record.expires_at <= now) continue;
      if (!record.is_tombstone()) {
        texts[record.name].push_back(std::move(record));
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
      remote_(options_.remote) {}

RecordResult RecordStore::Run(const RecordRequest& request, TimeUs now) {
  using enum RecordRequest::Kind;
  now_ = now;
  Record record = {"", codec_.Name("scope", request.scope), codec_.Name("owner", request.owner),
                   codec_.Name("account", request.account)};
  if (!request.model.empty()) record.model = codec_.Name("model", request.model);
  const std::vector<std::string> clears = record.ClearNames();
  RecordQuery query;
  for (const std::string& id : request.ids)
    query.texts.push_back(codec_.Name("text", record.scope + id));
  query.tombstones = query.texts;
  query.tombstones.insert(query.tombstones.end(), clears.begin(), clears.end());
  View view;
  Look(query, &view);

  RecordResult result;
  for (const std::string& name : clears)
    result.cleared_at = std::max(result.cleared_at, view.StampOf(name));
  result.may_have_old_blocks = now < old_blocks_until_.value_or(0);
  record.name = query.tombstones.front();
  record.stamp = std::max(now, result.cleared_at + 1);  // The clearing server's clock may be ahead.
  record.expires_at = record.stamp + kRecordLifeUs;
  switch (request.kind) {
    case kGet:
      for (size_t i = 0; i < request.ids.size(); ++i) {
        if (auto text = Read(query.texts[i], &view))
          result.texts[request.ids[i]] = *std::move(text);
      }
      result.failures = std::move(view.failures);
      break;
    case kRenew:
      break;
    case kPut:
      result.failures = Put(std::move(record), request.text, view);
      break;
    case kDelete:
      // With these fields, the tombstone leads to the text's index key in Redis.
      for (const Record& text : view.texts[record.name]) {
        record.owner = text.owner;
        record.model = text.model;
        record.stamp = text.stamp;
      }
      result.failures = Erase(view.tombstones.emplace(record.name, record).first->second);
      break;
    case kClearScope:
    case kClearOwner:
      record.stamp = std::min(record.stamp, request.ordered_at);
      record.name = clears[clears.size() - 2];
      result.failures = Erase(record);
      if (request.kind == kClearScope) break;
      record.name = clears.back();
      if (Failures more = Erase(record); !more.empty()) result.failures = std::move(more);
  }
  return result;
}

void RecordStore::Look(const RecordQuery& query, View* view) {
  view->asked.insert(query.tombstones.begin(), query.tombstones.end());
  for (RecordTable* table : {local_.get(), cache_.get()}) {
    StatusOr<std::vector<Record>> found = table->Find(query);
    if (found.ok()) {
      view->Add(*std::move(found), now_);
    } else {
      view->failures.push_back(LocalFailure(found.status()));
    }
  }
  if (outbox_.empty()) return;
  RemoteRecords::Found found = remote_.Find(query, now_);
  for (const Record& record : found.records)
    view->remote_copies[record.name] += record.is_tombstone() ? 0U : 1U;
  view->Add(std::move(found.records), now_);
  view->failures.insert(view->failures.end(), found.failures.begin(), found.failures.end());
  view->possible_copies = found.possible_copies;
}

// Returns an empty text if it was erased.
std::optional<std::string> RecordStore::Read(const std::string& name, View* view) {
  for (const Record& copy : std::exchange(view->texts[name], {})) {
    const std::vector<std::string> clears = copy.ClearNames();
    if (!view->asked.contains(clears.back())) Look({{}, clears}, view);
    if (const Record* const tombstone = view->TombstoneOf(copy)) {
      local_->Merge(*tombstone).IgnoreError();
      cache_->Merge(*tombstone).IgnoreError();
      if (view->remote_copies[name] > 0) remote_.Merge(*tombstone, now_);
      return "";
    }
    std::optional<std::string> text = codec_.Open(copy);
    if (!text.has_value()) {
      if (options_.log) options_.log("warning: a copy of a stored response is corrupt");
      continue;
    }
    if (view->failures.empty() && view->remote_copies[name] < view->possible_copies)
      remote_.Merge(copy, now_);
    return text;
  }
  if (view->tombstones.contains(name)) return "";
  return std::nullopt;
}

RecordStore::Failures RecordStore::Put(Record record, const std::string& text, const View& view) {
  if (view.tombstones.contains(record.name)) return {{"", "its id was deleted", false}};
  if (view.texts.contains(record.name)) return {};  // An answer that was handed over may end twice.
  if (text.size() + RecordTable::kRowBytes > kMaxRecordBytes) {
    return {{"", "it is larger than " + ShownBytes(kMaxRecordBytes), false}};
  }
  codec_.Seal(text, &record);
  RemoteRecords::Merged merged;
  if (!outbox_.empty()) merged = remote_.Merge(record, now_);
  if (merged.complete) {
    told_of_outbox_ = false;
    cache_->Merge(record).IgnoreError();
    return {};
  }
  if (!merged.failures.empty() && !std::exchange(told_of_outbox_, true)) {
    options_.log(fmt::format("stored responses wait in {} for {}: {}",
                             options_.local.directory.empty() ? "memory" : options_.local.directory,
                             merged.failures.front().address, merged.failures.front().reason));
  }
  const Status status = local_->Merge(record, outbox_).status();
  if (status.ok() || merged.copies > 0) return {};
  return {LocalFailure(status)};
}

// A clear takes a second round if it meets texts of a server whose clock is ahead.
RecordStore::Failures RecordStore::Erase(Record tombstone) {
  for (bool is_first = true;; is_first = false) {
    tombstone.expires_at = std::max(now_, tombstone.stamp) + kRecordLifeUs;
    const StatusOr<TimeUs> local = local_->Merge(tombstone, outbox_);
    TimeUs survivor = local.value_or(0);
    Failures failures;
    if (!outbox_.empty()) {
      RemoteRecords::Merged merged = remote_.Merge(tombstone, now_);
      survivor = std::max({survivor, merged.survivor, cache_->Merge(tombstone).value_or(0)});
      if (merged.complete) local_->MarkSent({tombstone}).IgnoreError();
      failures = std::move(merged.failures);
    }
    if (!local.ok()) failures.push_back(LocalFailure(local.status()));
    for (UnconfirmedDrop& failure : failures) failure.will_retry = local.ok();
    if (survivor <= tombstone.stamp || !is_first || tombstone.stamp < now_) return failures;
    tombstone.stamp = survivor;
  }
}

bool RecordStore::Tend(TimeUs now) {
  now_ = now;
  if (options_.reports_old_blocks && !old_blocks_until_.has_value()) {
    const std::string& directory = options_.local.directory;
    old_blocks_until_ = !outbox_.empty()    ? OldBlocksUntil(remote_, codec_, now)
                        : directory.empty() ? 0
                                            : OldBlocksUntil(directory);
  }
  if (std::abs(now - expired_at_) >= kExpiryTurnUs) {
    expired_at_ = now;
    if (const Status status = local_->Expire(now); !status.ok() && options_.log) {
      options_.log(fmt::format("warning: responses cannot be stored in {}", MessageOf(status)));
    }
    cache_->Expire(now).IgnoreError();
  }
  if (outbox_.empty()) return false;
  if (SendOutbox()) return true;
  AuditCache();
  return false;
}

void RecordStore::Flush(TimeUs now) {
  if (outbox_.empty()) return;
  now_ = now;
  outbox_cursor_ = 0;
  outbox_pause_.Reset();
  for (bool more = true; more;) more = SendOutbox();
  int64_t cursor = 0;
  if (options_.local.directory.empty() &&
      !local_->List(outbox_, 1, &cursor).value_or(std::vector<Record>()).empty()) {
    options_.log(fmt::format(
        "some stored responses or deletions have not reached {}, and are lost without --kv-disk",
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
  for (const Record& record : batch) {
    if (record.is_tombstone()) {
      if (!pauses && remote_.Merge(record, now_).complete) sent.push_back(record);
    } else if (view.TombstoneOf(record) != nullptr) {
      sent.push_back(record);
    } else if (!pauses && view.possible_copies > 0) {
      for (const Record& text : local_->Find({{record.name}, {}}).value_or(std::vector<Record>())) {
        if (!remote_.Merge(text, now_).complete) continue;
        cache_->Merge(text).IgnoreError();
        sent.push_back(record);
      }
    }
  }
  const bool progress = local_->MarkSent(sent).ok() && !sent.empty();
  if (!progress && !pauses && outbox_cursor_ == 0) outbox_pause_.Begin(now_);
  return progress;
}

// Drops the cached texts that other servers have erased, so that an outage does not bring them back.
void RecordStore::AuditCache() {
  std::vector<Record> batch =
      cache_->List("", kAuditBatch, &cache_cursor_).value_or(std::vector<Record>());
  std::erase_if(batch, [](const Record& record) { return record.is_tombstone(); });
  if (batch.empty()) return;
  View view;
  view.Add(remote_.Find(TombstonesFor(batch), now_).records, now_);
  for (const Record& text : batch) {
    if (const Record* const tombstone = view.TombstoneOf(text))
      cache_->Merge(*tombstone).IgnoreError();
  }
}

UnconfirmedDrop RecordStore::LocalFailure(const Status& status) const {
  return {options_.local.directory, std::string(MessageOf(status)), /*will_retry=*/false};
}

}  // namespace kvasir
