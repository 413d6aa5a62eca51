// S3Client: sends requests to a bucket in parallel, retries them, and knows whether it works.
//
// A request that fails for a passing reason gets three attempts, with growing pauses, and never
// outlasts its deadline. One that is throttled is repeated for 30 seconds, unless it reads KV.
// A request without an answer starts a probe. If that fails too, or a listing is refused, the bucket
// is *down*: requests then fail at once, until a probe succeeds. Uploads and clears never delay
// reads, and each client's clears have their own share of the connections.
// Thread: one at a time. Each `done` is called once, by a later Work; none is called at destruction.
#ifndef KVASIR_BUCKET_S3_CLIENT_H_
#define KVASIR_BUCKET_S3_CLIENT_H_

#include <poll.h>

#include <cstdint>
#include <functional>
#include <list>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/growing_pause.h"
#include "base/rng.h"
#include "bucket/aws_settings.h"
#include "bucket/credentials.h"
#include "bucket/curl_loop.h"
#include "bucket/s3_attempt.h"
#include "bucket/s3_documents.h"
#include "store/block_store.h"

namespace kvasir {

class S3Client {
 public:
  struct Listing {
    std::string prefix;  // Below the bucket's prefix, like the keys of the result.
    bool by_folder = false;
    std::string page = {};                 // From S3Page::next.
    std::optional<BlockHash> client = {};  // As in S3Request.
  };
  using ListDone = std::function<void(const StatusOr<S3Page>&)>;

  // Counts its requests in `totals`, which must outlive it.
  S3Client(BucketAddress address, AwsCredentials credentials, StoreNumbers& totals);

  void Send(S3Request request);
  // Joins short pages, which may even be empty, until it has a thousand entries.
  void List(const Listing& listing, ListDone done) { ListMore(listing, {}, 1, std::move(done)); }

  // As the methods of ThreadedStore.
  void Work(TimeUs now);
  TimeUs AddEvents(TimeUs now, std::vector<pollfd>* events) const;
  void EndPause() { pause_.Reset(); }

  bool has_answered() const { return has_answered_; }  // A probe has ended.
  // Why the bucket is down; OK if it is not. Codes other than kUnavailable are refusals.
  const Status& outage() const { return outage_; }
  // The outage, or else why reads, writes or the credentials fail; empty if nothing does.
  std::string problem() const;

 private:
  struct Call {
    S3Request request;
    bool is_probe = false;
    uint32_t attempts = 0;
    TimeUs not_before = 0;
    TimeUs throttled_at = kNever;  // For the first time.
    GrowingPause pause{100'000, 1'600'000};
    std::unique_ptr<S3Attempt> attempt = nullptr;  // Null while it waits.
  };

  S3Request ListRequest(const Listing& listing, int max_keys, ListDone done);
  void ListMore(const Listing& listing, S3Page so_far, int page_count, ListDone done);
  void Probe();
  std::optional<S3Reply> Advance(Call& call, const std::map<void*, int>& results, TimeUs now);
  void StartCalls(TimeUs now);
  bool Retries(Call& call, const S3Reply& reply, TimeUs now);
  void NoteReply(const S3Request& request, const S3Reply& reply, TimeUs now);

  const BucketAddress address_;
  RefreshedCredentials credentials_;
  StoreNumbers& totals_;
  CurlLoop loop_;
  std::list<Call> calls_;  // In the order of their arrival.
  bool has_new_calls_ = false;
  Rng rng_;
  Status outage_;
  std::map<S3Kind, Status> refusals_;  // Each lasts until a request of its kind succeeds.
  TimeUs reads_throttled_from_ = 0;    // No read has succeeded between these two.
  TimeUs reads_throttled_to_ = 0;
  bool has_answered_ = false;
  bool wants_probe_ = true;
  bool is_probing_ = false;
  GrowingPause pause_{100'000, 4'000'000};
};

}  // namespace kvasir

#endif  // KVASIR_BUCKET_S3_CLIENT_H_
