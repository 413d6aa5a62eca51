#include "bucket/bucket_store.h"

#include <algorithm>
#include <cstdint>
#include <string>

#include "base/strings.h"
#include "io/kept_files.h"
#include "store/mark_files.h"

namespace kvasir {
namespace {

// S3 refuses a request whose signature is older.
constexpr TimeUs kLateUploadUs = TimeUs{15} * 60 * 1'000'000;

void WarnOfClearsAtOtherEndpoints(const RemoteStoreOptions& remote, const BucketAddress& address) {
  const MarkFiles marks(remote.mark_folders, kept_files::kClearMarks, address.url,
                        address.endpoint);
  for (const std::string& pattern : marks.PatternsOfOtherEndpoints()) {
    remote.log(
        fmt::format("warning: clears wait for {} at another endpoint, and are not sent to {}. If "
                    "that is the same bucket, repeat them, and delete {}",
                    address.url, address.endpoint, pattern));
  }
}

}  // namespace

StatusOr<std::unique_ptr<BucketStore>> BucketStore::Open(RemoteStoreOptions remote, Options options,
                                                         const BlockCodec& codec) {
  remote.url = options.address.url;
  if (options.credentials.key_id.empty() && !options.read_only) {
    options.read_only = true;
    remote.log(
        fmt::format("--kv-remote: there are no AWS credentials, so access to {} is "
                    "anonymous and read-only",
                    remote.url));
  }
  WarnOfClearsAtOtherEndpoints(remote, options.address);
  KV_ASSIGN_OR_RETURN(std::shared_ptr<BlockBuffers> staging,
                      BlockBuffers::Create(codec.largest_sealed_bytes(), options.staging_bytes));
  std::unique_ptr<BucketStore> store(new BucketStore(remote, options, codec, std::move(staging)));
  KV_RETURN_IF_ERROR(store->WaitUntilTried());
  return store;
}

BucketStore::BucketStore(const RemoteStoreOptions& remote, const Options& options,
                         const BlockCodec& codec, std::shared_ptr<BlockBuffers> staging)
    : ThreadedStore(remote, codec, kLateUploadUs, options.address.endpoint, options.read_only),
      address_(options.address),
      read_only_(options.read_only),
      client_(options.address, options.credentials, totals_),
      index_(client_, codec_),
      loader_(client_, index_, codec_, /*may_delete=*/!read_only_, new_replies_, totals_),
      writer_({std::move(staging), remote.owners}, *this, client_, index_, codec_, totals_),
      sweeper_(client_, [this](const Drop& owner, const BlockHash& stored_root) {
        DropOwned(owner, stored_root);
      }) {
  totals_.transport = address_.http_url.starts_with("https") ? "tls" : "tcp";
  Start();
}

void BucketStore::Flush() {
  if (!flushes_.exchange(true)) Wake();
}

void BucketStore::DropRoot(const BlockHash& root) {
  if (!read_only_) ThreadedStore::DropRoot(root);
}

std::vector<UnconfirmedDrop> BucketStore::UnconfirmedDrops(const BlockHash& root) const {
  if (read_only_) {
    return {
        {address_.url, "this server only reads it; clear it through one that may write", false}};
  }
  std::vector<UnconfirmedDrop> drops = ThreadedStore::UnconfirmedDrops(root);
  if (std::string retained = WhatItRetains(); !retained.empty()) {
    drops.push_back({address_.url, std::move(retained), false});
  }
  return drops;
}

std::string BucketStore::WhatItRetains() const {
  std::vector<std::string> reasons;
  const BucketSweeper::Versioning versioning = sweeper_.versioning();
  if (versioning == BucketSweeper::Versioning::kOn) {
    reasons.emplace_back(
        "the bucket is versioned, so it keeps deleted KV; delete the noncurrent versions, or let a "
        "lifecycle rule expire them");
  } else if (versioning == BucketSweeper::Versioning::kUnknown) {
    reasons.emplace_back(
        "the bucket's versioning setting cannot be read, so it may keep deleted KV as versions; "
        "allow s3:GetBucketVersioning");
  }
  if (sweeper_.has_heard_google() ||
      address_.http_url.find(".googleapis.com") != std::string::npos) {
    reasons.emplace_back(
        "Google Cloud Storage keeps deleted KV for seven days by default, and Kvasir cannot read "
        "that setting; turn the bucket's soft delete off");
  }
  return JoinTexts(reasons, ". Also, ");
}

std::vector<std::shared_ptr<const OwnerlessSearch>> BucketStore::SearchOwnerless() {
  if (read_only_) return {};
  return ThreadedStore::SearchOwnerless();
}

void BucketStore::BeginSearch(const std::shared_ptr<OwnerlessSearch>& search) {
  sweeper_.Search([this, search](OwnerlessSearch::Result result) { EndSearch(*search, result); });
}

void BucketStore::Take(const StoreFind& find, TimeUs now) {
  if (read_only_ && find.needed == 0) {
    // The caller only asks what to offer, and the answer is that nothing is lacking.
    if (find.ticket == 0) return;
    new_replies_.found.push_back({find.ticket, std::vector<uint8_t>(find.names.size(), UINT8_MAX)});
    return;
  }
  index_.Find(find, [this, root = find.root, member = find.member](
                        StoreReplies::Found found, const std::vector<std::string>& old_packs) {
    if (!read_only_ && !found.groups.empty()) writer_.NoteUse(root, member, old_packs);
    if (found.ticket != 0) new_replies_.found.push_back(std::move(found));
  });
}

void BucketStore::Take(StoreOffer offer, TimeUs now) {
  if (read_only_) return;
  if (client_.outage().ok()) return writer_.Add(std::move(offer), now);
  ++totals_.dropped_blocks;
}

BucketStore::Condition BucketStore::Turn(TimeUs now) {
  client_.Work(now);
  if (flushes_.exchange(false) || is_stopping()) writer_.Flush();
  writer_.Work(now);
  const Status& outage = client_.outage();
  const bool is_usable = client_.has_answered() && outage.ok();
  if (is_usable && !read_only_ && !std::exchange(has_checked_settings_, true)) CheckSettings();
  std::string problem = client_.problem();
  if (problem.empty() && !writer_.renewal_failure().ok()) {
    problem = fmt::format("{} refuses renewals, so KV expires although it is in use: {}",
                          address_.url, MessageOf(writer_.renewal_failure()));
  }
  return {.problem = std::move(problem),
          .usable = is_usable,
          .tried = client_.has_answered(),
          .refused = !outage.ok() && outage.code() != StatusCode::kUnavailable,
          .idle = writer_.idle()};
}

TimeUs BucketStore::AddEvents(TimeUs now, std::vector<pollfd>* events) {
  return std::min(client_.AddEvents(now, events), writer_.NextDue());
}

void BucketStore::BeginDrop(const Drop& drop) {
  if (read_only_) {  // The clear was adopted from another process.
    return EndDrop(drop, /*confirmed=*/false,
                   "a clear waits for " + address_.url + ", which is read-only");
  }
  // After a lost upload, or for an earlier process, other servers have long been saving again.
  const bool keeps_notes = drops().AwaitsLostWrite(drop.root) || drop.client == BlockHash();
  sweeper_.Drop(drop, keeps_notes, [this, drop](const Status& status) {
    index_.ForgetRoot(drop.root);
    if (status.ok() || !client_.outage().ok()) return EndDrop(drop, status.ok());
    EndDrop(drop, /*confirmed=*/false,
            fmt::format("{} does not delete cleared KV: {}", address_.url, MessageOf(status)));
  });
}

void BucketStore::CheckSettings() {
  sweeper_.CheckVersioning([](const Status&) {});
  const auto done = [this](const S3Reply& reply) {
    if (reply.status != 404 && !reply.error.ok()) {
      return Log(fmt::format(
          "warning: the lifecycle rules of {} cannot be read ({}). Without one it grows without "
          "limit; allow s3:GetLifecycleConfiguration",
          address_.url, MessageOf(reply.error)));
    }
    if (ExpiresPrefix(reply.body, address_.prefix)) return;
    Log(
        fmt::format("warning: no lifecycle rule expires {}, so it grows without limit; "
                    "docs/BUCKET.md has one",
                    address_.url));
  };
  client_.Send({.kind = S3Kind::kSettings, .query = "lifecycle=", .done = done});
}

}  // namespace kvasir
