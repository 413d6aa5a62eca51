// S3Attempt: one signed HTTP request to a bucket, and its reply. Packs move directly between the
// socket and their blocks' buffers. Thread: one at a time. Source: Amazon S3 API Reference.
#ifndef KVASIR_BUCKET_S3_ATTEMPT_H_
#define KVASIR_BUCKET_S3_ATTEMPT_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "bucket/aws_settings.h"
#include "bucket/curl_loop.h"
#include "io/curl_handle.h"
#include "kv/block_hash.h"

struct curl_slist;

namespace kvasir {

// kList reads a listing, and kSettings a configuration of the bucket. kCopy renews an object.
enum class S3Kind : uint8_t { kList, kGet, kPut, kCopy, kDelete, kSettings };
inline constexpr std::array<std::string_view, 6> kS3KindNames = {"list", "get",    "put",
                                                                 "copy", "delete", "settings"};

struct S3Reply {
  long status = 0;  // HTTP's; 0: no whole reply has come.
  Status error;  // kResourceExhausted: it is throttled. kUnavailable: another attempt may succeed.
  std::string body = {};     // Empty after a successful kGet.
  size_t whole_parts = 0;    // The parts that a kGet has filled, also if it has failed then.
  bool left_marker = false;  // A kDelete has only hidden the object's versions.
  bool was_sent = false;     // There was a connection.
  bool may_arrive = false;   // It has failed, but the bucket may still carry it out.
  bool is_from_google = false;

  bool is_throttled() const { return error.code() == StatusCode::kResourceExhausted; }
};

struct S3Request {
  S3Kind kind = S3Kind::kList;
  std::string key = {};    // Below the prefix; empty for the bucket itself.
  std::string query = {};  // Encoded and sorted, since libcurl 7.88 signs it as it is.
  // What a kPut sends, or what a kGet fills with the bytes from `offset` on.
  std::vector<std::span<std::byte>> parts = {};
  uint64_t offset = 0;
  TimeUs deadline = kNever;
  bool outlasts_throttling = true;  // Reads of KV never do, because a request may wait for them.
  std::optional<BlockHash> client = {};         // For the requests of a clear, as in PendingDrops.
  std::function<bool()> is_unwanted = nullptr;  // If so, no further attempt begins.
  std::function<void()> on_lost = nullptr;      // For each attempt with S3Reply::may_arrive.
  std::function<void(const S3Reply&)> done = nullptr;  // The parts must live until this call.
};

// Percent-encodes all but the unreserved characters of RFC 3986, and those in `kept`.
std::string UriEncoded(std::string_view text, std::string_view kept = "");

class S3Attempt {
 public:
  // Starts in `loop`, until it is destroyed. `request`, `address` and `loop` must outlive it.
  S3Attempt(const S3Request& request, const BucketAddress& address, AwsCredentials credentials,
            CurlLoop& loop);
  S3Attempt(const S3Attempt&) = delete;
  S3Attempt& operator=(const S3Attempt&) = delete;
  ~S3Attempt();

  void* handle() const { return curl_.get(); }
  // `result` is the CURLcode of the transfer. Called once.
  S3Reply End(int result);

 private:
  void SetMethod();
  void AddHeader(const std::string& line);
  std::span<std::byte> NextBytes(size_t max_count);
  size_t Send(std::span<char> room);
  bool Receive(std::string_view bytes);
  long HttpStatus() const;
  std::string Header(const char* name) const;
  Status ErrorOf(long status) const;

  const S3Request& request_;
  const BucketAddress& address_;
  const AwsCredentials credentials_;
  CurlLoop& loop_;
  const CurlHandle curl_ = NewCurl();
  curl_slist* headers_ = nullptr;
  size_t part_ = 0;  // The next byte to move is in this part,
  size_t at_ = 0;    // at this offset.
  uint64_t skipped_bytes_ = 0;
  bool was_sent_ = false;
  std::string body_;
};

}  // namespace kvasir

#endif  // KVASIR_BUCKET_S3_ATTEMPT_H_
