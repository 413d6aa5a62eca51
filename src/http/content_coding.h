// Request bodies that are compressed with gzip or zstd.
//
// A few bytes can stand for gigabytes. So a body is first measured, which keeps none of the output
// and stops at the limit. It is decoded once the caller has reserved the memory.
// Thread: pure functions.
// Source: RFC 9110, 8.4 and 15.5.16; RFC 9659 (the window of zstd).
#ifndef KVASIR_HTTP_CONTENT_CODING_H_
#define KVASIR_HTTP_CONTENT_CODING_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string_view>

#include "http/parser.h"

namespace kvasir {

// The value of Accept-Encoding in a reply with the status 415.
inline constexpr std::string_view kAcceptedCodings = "gzip, zstd";

struct BodyCoding {
  enum class Kind : uint8_t { kNone, kGzip, kZstd };
  Kind kind = Kind::kNone;
  size_t decoded_bytes = 0;  // 0 with kNone.
};

// Fails with 415 for another coding, 400 for damaged data, and 413 beyond `max_bytes`.
std::optional<HttpError> MeasureBody(const HttpRequest& request, size_t max_bytes, BodyCoding* out);

// The larger of the body's sizes as sent and as decoded, or some size above `max_bytes`. The work is
// bounded by `max_bytes`. Errors are left to MeasureBody.
size_t DecodedBytesUpTo(size_t max_bytes, const HttpRequest& request);

// Makes `request` one that was sent uncompressed. REQUIRES: `coding` is from MeasureBody.
void DecodeBody(const BodyCoding& coding, HttpRequest* request);

}  // namespace kvasir

#endif  // KVASIR_HTTP_CONTENT_CODING_H_
