#include "bucket/s3_client.h"

#include <algorithm>
#include <array>
#include <numeric>
#include <set>
#include <string_view>
#include <utility>

#include "base/unix_time.h"

namespace kvasir {
namespace {

constexpr uint32_t kMaxS3Attempts = 3;
constexpr TimeUs kMaxThrottlingUs = 30'000'000;  // Then it counts as a failure.
constexpr int kMaxPageKeys = 1000, kMaxJoinedPages = 100;

// Each lane has its own limit of requests in flight. That of clears is divided among their clients.
enum S3Lane : uint8_t { kReadLane, kUploadLane, kUpkeepLane, kClearLane };
constexpr std::array<size_t, 4> kLaneWidths = {32, 4, 16, 64};

S3Lane LaneOf(const S3Request& request) {
  if (request.client.has_value()) return kClearLane;
  if (request.kind == S3Kind::kList) return kReadLane;
  if (request.parts.empty()) return kUpkeepLane;
  return request.kind == S3Kind::kGet ? kReadLane : kUploadLane;
}

bool OutlastsThrottling(const S3Request& request) {
  return request.outlasts_throttling && LaneOf(request) != kReadLane;
}

}  // namespace

S3Client::S3Client(BucketAddress address, AwsCredentials credentials, StoreNumbers& totals)
    : address_(std::move(address)),
      credentials_(std::move(credentials), UnixTimeUs()),
      totals_(totals),
      loop_(static_cast<long>(std::reduce(kLaneWidths.begin(), kLaneWidths.end()))),
      rng_(static_cast<uint64_t>(UnixTimeUs())) {
  for (const std::string_view kind : kS3KindNames) totals_.requests[kind] = 0;
}

void S3Client::Send(S3Request request) {
  calls_.push_back({std::move(request)});
  has_new_calls_ = true;
}

void S3Client::ListMore(const Listing& listing, S3Page so_far, int page_count, ListDone done) {
  const auto take = [this, rest = listing, so_far = std::move(so_far), page_count,
                     done = std::move(done)](const StatusOr<S3Page>& page) mutable {
    if (!page.ok()) return done(page);
    if (!page->next.empty() && page->next == rest.page) {
      return done(Internal("its listing repeats a page"));
    }
    so_far.objects.insert(so_far.objects.end(), page->objects.begin(), page->objects.end());
    so_far.folders.insert(so_far.folders.end(), page->folders.begin(), page->folders.end());
    rest.page = so_far.next = page->next;
    const bool is_full = so_far.objects.size() + so_far.folders.size() >= kMaxPageKeys;
    if (page->next.empty() || is_full || page_count == kMaxJoinedPages) return done(so_far);
    ListMore(rest, std::move(so_far), page_count + 1, std::move(done));
  };
  Send(ListRequest(listing, kMaxPageKeys, take));
}

S3Request S3Client::ListRequest(const Listing& listing, int max_keys, ListDone done) {
  S3Request request = {.kind = S3Kind::kList, .client = listing.client};
  if (!listing.page.empty()) request.query = "continuation-token=" + UriEncoded(listing.page) + "&";
  if (listing.by_folder) request.query += "delimiter=%2F&";
  request.query += fmt::format("list-type=2&max-keys={}&prefix={}", max_keys,
                               UriEncoded(address_.prefix + listing.prefix));
  request.done = [this, done = std::move(done)](const S3Reply& reply) {
    if (!reply.error.ok()) return done(reply.error);
    std::optional<S3Page> page = ParseListing(reply.body, address_.prefix);
    if (page.has_value()) return done(*std::move(page));
    ++totals_.failed_requests;
    outage_ = InvalidArgument("its reply is no S3 listing; check AWS_ENDPOINT_URL");
    done(outage_);
  };
  return request;
}

void S3Client::Probe() {
  is_probing_ = true;
  const auto done = [this](const StatusOr<S3Page>& page) {
    is_probing_ = false;
    has_answered_ = true;
    wants_probe_ = false;
    const bool is_up = page.ok() || page.status().code() == StatusCode::kResourceExhausted;
    if (is_up && !outage_.ok()) refusals_.erase(S3Kind::kGet);  // The outage was its cause.
    outage_ = is_up ? OkStatus() : page.status();
    is_up ? pause_.Reset() : pause_.Begin(SteadyClock().Now());
  };
  calls_.push_front({ListRequest({""}, /*max_keys=*/1, done), /*is_probe=*/true});
}

void S3Client::Work(TimeUs now) {
  credentials_.Tend(UnixTimeUs());
  const std::map<void*, int> results = loop_.Work();
  // A `done` may append calls, which this loop then sees too.
  for (auto call = calls_.begin(); call != calls_.end();) {
    const std::optional<S3Reply> reply = Advance(*call, results, now);
    if (reply.has_value()) call->request.done(*reply);
    call = reply.has_value() ? calls_.erase(call) : std::next(call);
  }
  if (!is_probing_ && (wants_probe_ || !outage_.ok()) && !pause_.Lasts(now)) Probe();
  StartCalls(now);
  has_new_calls_ = false;
}

// Returns the reply with which the call ends; nullopt if it goes on.
std::optional<S3Reply> S3Client::Advance(Call& call, const std::map<void*, int>& results,
                                         TimeUs now) {
  const auto result =
      call.attempt == nullptr ? results.end() : results.find(call.attempt->handle());
  if (result == results.end()) {
    if (now >= call.request.deadline) {
      call.attempt = nullptr;
      return S3Reply{0, MakeStatus(StatusCode::kDeadlineExceeded, "the reply is late")};
    }
    if (call.attempt != nullptr || call.is_probe) return std::nullopt;
    if (call.request.is_unwanted != nullptr && call.request.is_unwanted()) {
      return S3Reply{0, MakeStatus(StatusCode::kCancelled, "its KV was cleared")};
    }
    if (outage_.ok()) return std::nullopt;
    return S3Reply{0, outage_};
  }
  S3Reply reply = call.attempt->End(result->second);
  call.attempt = nullptr;
  const bool is_absent = reply.status == 404 && call.request.kind != S3Kind::kList;
  if (!reply.error.ok() && !is_absent) ++totals_.failed_requests;
  if (reply.may_arrive && call.request.on_lost != nullptr) call.request.on_lost();
  wants_probe_ |= reply.status == 0;
  if (Retries(call, reply, now)) return std::nullopt;
  NoteReply(call.request, reply, now);
  return reply;
}

bool S3Client::Retries(Call& call, const S3Reply& reply, TimeUs now) {
  const bool may_pass = reply.is_throttled() || reply.error.code() == StatusCode::kUnavailable;
  if (reply.is_throttled()) call.throttled_at = std::min(call.throttled_at, now);
  const bool waits_longer = reply.is_throttled() && OutlastsThrottling(call.request) &&
                            now < call.throttled_at + kMaxThrottlingUs;
  if (!may_pass || !outage_.ok() || (call.attempts >= kMaxS3Attempts && !waits_longer))
    return false;
  // The random part keeps the requests of a throttled burst from returning together.
  const TimeUs pause_us = call.pause.Next();
  call.not_before = now + pause_us / 2 + static_cast<TimeUs>(rng_.Below(pause_us));
  return true;
}

void S3Client::NoteReply(const S3Request& request, const S3Reply& reply, TimeUs now) {
  const S3Kind kind = request.kind;
  const bool reads = LaneOf(request) == kReadLane;
  if (!reply.was_sent) return;  // The probe will tell why.
  if (reply.is_throttled() && !OutlastsThrottling(request)) {
    if (!reads) return;
    if (reads_throttled_to_ < now) reads_throttled_from_ = now;
    reads_throttled_to_ = now + kMaxThrottlingUs;
    if (now < reads_throttled_from_ + kMaxThrottlingUs) return;
  }
  if (reads && reply.error.ok()) reads_throttled_to_ = 0;
  if (kind == S3Kind::kList && reply.error.code() == StatusCode::kInvalidArgument) {
    outage_ = reply.error;
  } else if (kind == S3Kind::kPut) {
    // A full bucket may still take empty objects.
    if (!reply.error.ok() || !request.parts.empty()) refusals_[kind] = reply.error;
  } else if (reads) {
    // These two are about one object, which is gone or too short.
    refusals_[kind] = reply.status == 404 || reply.status == 416 ? OkStatus() : reply.error;
  }
}

void S3Client::StartCalls(TimeUs now) {
  std::map<std::pair<S3Lane, std::optional<BlockHash>>, size_t> running;
  for (const Call& call : calls_) {
    running[{LaneOf(call.request), call.request.client}] += call.attempt != nullptr ? 1 : 0;
  }
  const auto client_count = static_cast<size_t>(std::ranges::count_if(
      running, [](const auto& each) { return each.first.first == kClearLane; }));
  // One share is left for a client that comes later.
  const size_t share = std::max<size_t>(1, kLaneWidths[kClearLane] / (client_count + 1));
  // A damaged pack is saved again under the same key, so that upload must follow its deletion.
  // The deletions of clears are left out, because nothing is uploaded under their roots.
  std::set<std::string_view> deleted_keys;
  for (Call& call : calls_) {
    const S3Request& request = call.request;
    if (request.kind == S3Kind::kDelete && !request.client.has_value()) {
      deleted_keys.insert(request.key);
    }
    if (call.attempt != nullptr || now < call.not_before) continue;
    call.not_before = 0;
    if (request.kind == S3Kind::kPut && deleted_keys.contains(request.key)) continue;
    const S3Lane lane = LaneOf(request);
    size_t& count = running[{lane, request.client}];
    const bool is_full = count >= (lane == kClearLane ? share : kLaneWidths[lane]);
    if (!call.is_probe && (is_full || !outage_.ok())) continue;
    ++count;
    ++call.attempts;
    ++totals_.requests[kS3KindNames[static_cast<size_t>(request.kind)]];
    call.attempt = std::make_unique<S3Attempt>(request, address_, credentials_.current(), loop_);
  }
}

TimeUs S3Client::AddEvents(TimeUs now, std::vector<pollfd>* events) const {
  TimeUs until = loop_.AddEvents(now, events);
  if (has_new_calls_) return now;
  if (!outage_.ok() && !is_probing_) until = std::min(until, pause_.until());
  for (const Call& call : calls_) {
    until =
        std::min({until, call.request.deadline, call.not_before > 0 ? call.not_before : kNever});
  }
  return until;
}

std::string S3Client::problem() const {
  if (!credentials_.problem().empty()) return credentials_.problem();
  const auto say = [this](const char* what, const Status& status) {
    return fmt::format("{} at {} {}: {}", address_.url, address_.http_url, what, MessageOf(status));
  };
  if (outage_.code() == StatusCode::kUnavailable) return say("is unreachable", outage_);
  if (!outage_.ok()) return say("cannot be used", outage_);
  for (const auto& [kind, refusal] : refusals_) {
    if (!refusal.ok())
      return say(kind == S3Kind::kPut ? "refuses writes" : "refuses reads", refusal);
  }
  return "";
}

}  // namespace kvasir
