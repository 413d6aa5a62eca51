#include "bucket/s3_attempt.h"

#include <curl/curl.h>

#include <algorithm>
#include <cctype>
#include <cstdlib>
#include <cstring>
#include <utility>

#include "bucket/s3_documents.h"

namespace kvasir {
namespace {

constexpr long kConnectMs = 3000, kStallSeconds = 10, kStallBytesPerSecond = 1024;
// An attempt may take so long, and a millisecond more for so many bytes of its blocks.
constexpr long kAttemptMs = 20'000, kAttemptBytesPerMs = 64;
constexpr long kSocketBufferBytes = 256 << 10;
constexpr size_t kMaxDocumentBytes = 8 << 20, kMaxMessageBytes = 300;

std::string AdviceFor(long status, const S3Error& error, const std::string& region) {
  if (!region.empty()) return fmt::format("; set AWS_REGION={}", region);
  if (error.code == "NoSuchBucket") return "; create the bucket, or correct its name";
  if (error.code == "RequestTimeTooSkewed") return "; set this machine's clock";
  if (status / 100 == 3 || error.code == "AuthorizationHeaderMalformed") {
    return "; check AWS_REGION and AWS_ENDPOINT_URL";
  }
  if (status == 401 || status == 403) return "; check the credentials and their permissions";
  return error.code.empty() && status < 429 ? "; check AWS_ENDPOINT_URL" : "";
}

}  // namespace

std::string UriEncoded(std::string_view text, std::string_view kept) {
  const std::string plain = fmt::format("-_.~{}", kept);
  std::string encoded;
  for (const char c : text) {
    const auto byte = static_cast<unsigned char>(c);
    const bool stays = std::isalnum(byte) != 0 || plain.find(c) != std::string::npos;
    encoded += stays ? std::string(1, c) : fmt::format("%{:02X}", byte);
  }
  return encoded;
}

S3Attempt::S3Attempt(const S3Request& request, const BucketAddress& address,
                     AwsCredentials credentials, CurlLoop& loop)
    : request_(request), address_(address), credentials_(std::move(credentials)), loop_(loop) {
  const auto set = [this](CURLoption option, auto value) {
    curl_easy_setopt(handle(), option, value);
  };
  const std::string path =
      request.key.empty() ? "?" + request.query : UriEncoded(address.prefix + request.key, "/");
  set(CURLOPT_URL, fmt::format("{}/{}", address.http_url, path).c_str());
  set(CURLOPT_NOSIGNAL, 1L);
  set(CURLOPT_HTTP_VERSION, long{CURL_HTTP_VERSION_1_1});  // One connection would limit the speed.
  set(CURLOPT_CONNECTTIMEOUT_MS, kConnectMs);
  set(CURLOPT_LOW_SPEED_LIMIT, kStallBytesPerSecond);
  set(CURLOPT_LOW_SPEED_TIME, kStallSeconds);
  if (!address.ca_file.empty()) set(CURLOPT_CAINFO, address.ca_file.c_str());
  // With a folder of authorities, libcurl parses their file again for each connection.
  if (std::getenv("SSL_CERT_DIR") == nullptr) set(CURLOPT_CAPATH, static_cast<char*>(nullptr));
  set(CURLOPT_WRITEDATA, this);
  set(
      CURLOPT_WRITEFUNCTION, +[](char* bytes, size_t, size_t count, void* self) -> size_t {
        return static_cast<S3Attempt*>(self)->Receive({bytes, count}) ? count : 0;
      });
  set(CURLOPT_PREREQDATA, this);
  set(
      CURLOPT_PREREQFUNCTION, +[](void* self, char*, char*, int, int) -> int {
        static_cast<S3Attempt*>(self)->was_sent_ = true;
        return CURL_PREREQFUNC_OK;
      });
  SetMethod();
  if (!credentials_.key_id.empty()) {
    set(CURLOPT_AWS_SIGV4, fmt::format("aws:amz:{}:s3", address.region).c_str());
    set(CURLOPT_USERNAME, credentials_.key_id.c_str());
    set(CURLOPT_PASSWORD, credentials_.secret.c_str());
    AddHeader("x-amz-content-sha256: UNSIGNED-PAYLOAD");  // Each block has its own checksum.
    if (!credentials_.token.empty()) AddHeader("x-amz-security-token: " + credentials_.token);
  }
  set(CURLOPT_HTTPHEADER, headers_);
  loop_.Add(handle());
}

S3Attempt::~S3Attempt() {
  loop_.Remove(handle());
  curl_slist_free_all(headers_);
}

void S3Attempt::SetMethod() {
  const auto set = [this](CURLoption option, auto value) {
    curl_easy_setopt(handle(), option, value);
  };
  uint64_t bytes = 0;
  for (const std::span<std::byte> part : request_.parts) bytes += part.size();
  set(CURLOPT_TIMEOUT_MS, kAttemptMs + static_cast<long>(bytes) / kAttemptBytesPerMs);
  if (request_.kind == S3Kind::kGet && bytes > 0) {
    set(CURLOPT_RANGE, fmt::format("{}-{}", request_.offset, request_.offset + bytes - 1).c_str());
    set(CURLOPT_BUFFERSIZE, kSocketBufferBytes);
  }
  if (request_.kind == S3Kind::kDelete) set(CURLOPT_CUSTOMREQUEST, "DELETE");
  if (request_.kind == S3Kind::kCopy) {
    const std::string bucket = address_.url.substr(5, address_.url.find('/', 5) - 5);
    AddHeader(fmt::format("x-amz-copy-source: /{}/{}", bucket,
                          UriEncoded(address_.prefix + request_.key, "/")));
    AddHeader("x-amz-metadata-directive: REPLACE");  // Without it, S3 refuses a copy onto itself.
  }
  if (request_.kind != S3Kind::kPut && request_.kind != S3Kind::kCopy) return;
  set(CURLOPT_UPLOAD, 1L);
  set(CURLOPT_INFILESIZE_LARGE, static_cast<curl_off_t>(bytes));
  set(CURLOPT_UPLOAD_BUFFERSIZE, kSocketBufferBytes);
  set(CURLOPT_READDATA, this);
  set(
      CURLOPT_READFUNCTION, +[](char* room, size_t, size_t count, void* self) -> size_t {
        return static_cast<S3Attempt*>(self)->Send({room, count});
      });
}

void S3Attempt::AddHeader(const std::string& line) {
  headers_ = curl_slist_append(headers_, line.c_str());
}

// Advances through the parts. Empty after the last one.
std::span<std::byte> S3Attempt::NextBytes(size_t max_count) {
  if (part_ == request_.parts.size()) return {};
  const std::span<std::byte> rest = request_.parts[part_].subspan(at_);
  if (max_count < rest.size()) {
    at_ += max_count;
    return rest.first(max_count);
  }
  ++part_;
  at_ = 0;
  return rest;
}

size_t S3Attempt::Send(std::span<char> room) {
  const std::span<const std::byte> next = NextBytes(room.size());
  std::ranges::copy(next, std::as_writable_bytes(room).begin());
  return next.size();
}

bool S3Attempt::Receive(std::string_view bytes) {
  const long status = HttpStatus();
  if (request_.kind != S3Kind::kGet || status / 100 != 2) {
    body_ += bytes;
    return body_.size() <= kMaxDocumentBytes;
  }
  if (status == 200) {  // The server ignores ranges.
    const uint64_t count = std::min<uint64_t>(bytes.size(), request_.offset - skipped_bytes_);
    skipped_bytes_ += count;
    bytes.remove_prefix(count);
  }
  while (!bytes.empty() && part_ < request_.parts.size()) {
    const std::span<std::byte> next = NextBytes(bytes.size());
    std::memcpy(next.data(), bytes.data(), next.size());
    bytes.remove_prefix(next.size());
  }
  return true;
}

long S3Attempt::HttpStatus() const {
  long status = 0;
  curl_easy_getinfo(handle(), CURLINFO_RESPONSE_CODE, &status);
  return status;
}

std::string S3Attempt::Header(const char* name) const {
  curl_header* header = nullptr;
  const bool has = curl_easy_header(handle(), name, 0, CURLH_HEADER, -1, &header) == CURLHE_OK;
  return has ? header->value : "";
}

Status S3Attempt::ErrorOf(long status) const {
  const S3Error error = ParseS3Error(body_);
  std::string said = error.code.empty() ? "" : fmt::format(" {}: {}", error.code, error.message);
  // Some servers quote the request.
  for (const std::string* secret :
       {&credentials_.token, &credentials_.secret, &credentials_.key_id}) {
    for (size_t at = 0; !secret->empty() && (at = said.find(*secret, at)) != std::string::npos;
         at += 3) {
      said.replace(at, secret->size(), "***");
    }
  }
  said.resize(std::min(said.size(), kMaxMessageBytes));
  std::ranges::replace_if(
      said, [](unsigned char c) { return std::iscntrl(c) != 0; }, ' ');
  if (said.ends_with('.')) said.pop_back();
  const std::string region = Header("x-amz-bucket-region");
  std::string advice = AdviceFor(status, error, region == address_.region ? "" : region);
  if (credentials_.key_id.empty() && (status == 401 || status == 403)) {
    advice = "; no credentials were found, so set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
  }
  const bool may_pass = status == 200 || status == 408 || (status >= 500 && status != 501) ||
                        error.code == "RequestTimeout";
  StatusCode code = may_pass ? StatusCode::kUnavailable : StatusCode::kInvalidArgument;
  if (status == 429 || status == 503 || error.code == "SlowDown") {
    code = StatusCode::kResourceExhausted;
  }
  return MakeStatus(code, "HTTP {}{}{}", status, said, advice);
}

S3Reply S3Attempt::End(int result) {
  S3Reply reply;
  reply.whole_parts = part_;
  if (result == CURLE_PEER_FAILED_VERIFICATION || result == CURLE_SSL_CACERT_BADFILE) {
    reply.error =
        InvalidArgument("its certificate is not trusted; name its authority in AWS_CA_BUNDLE");
  } else if (result != CURLE_OK) {
    reply.error =
        MakeStatus(StatusCode::kUnavailable, curl_easy_strerror(static_cast<CURLcode>(result)));
  } else {
    reply.status = HttpStatus();
    // A server that has sent its status before the work is done can only put an error in the body.
    const bool has_error = request_.kind != S3Kind::kList && !ParseS3Error(body_).code.empty();
    if (reply.status / 100 != 2 || has_error) reply.error = ErrorOf(reply.status);
    reply.is_from_google = !Header("x-guploader-uploadid").empty();
    reply.left_marker = Header("x-amz-delete-marker") == "true";
    reply.body = std::move(body_);
  }
  // These come from a proxy that has stopped waiting for the bucket.
  const bool is_unanswered =
      reply.status == 0 || reply.status == 502 || reply.status == 504 || reply.status >= 520;
  reply.was_sent = was_sent_;
  reply.may_arrive = is_unanswered && was_sent_ && part_ == request_.parts.size();
  return reply;
}

}  // namespace kvasir
