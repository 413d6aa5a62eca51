#include "http/content_coding.h"

#include <fmt/format.h>
#include <zstd.h>
#include <zstd_errors.h>

#include <algorithm>
#include <array>
#include <memory>
#include <string>
#include <utility>

#include "base/check.h"
#include "base/strings.h"
#include "io/text_encoding.h"

namespace kvasir {
namespace {

constexpr std::string_view kCodingField = "Content-Encoding";
constexpr int kMaxZstdWindowLog = 23;
using DecodedPiece = std::array<char, size_t{32} << 10>;

HttpError Undecodable(std::string_view coding, std::string_view why) {
  return {400, "undecodable_body",
          fmt::format("The body is not valid {}: {}. Check its Content-Encoding.", coding, why)};
}

std::optional<HttpError> DecodeZstd(std::string_view body, const PieceSink& sink) {
  const std::unique_ptr<ZSTD_DCtx, size_t (*)(ZSTD_DCtx*)> context(::ZSTD_createDCtx(),
                                                                   ::ZSTD_freeDCtx);
  KV_CHECK(context != nullptr);
  ::ZSTD_DCtx_setParameter(context.get(), ZSTD_d_windowLogMax, kMaxZstdWindowLog);
  ZSTD_inBuffer input = {body.data(), body.size(), 0};
  DecodedPiece piece{};
  while (true) {
    ZSTD_outBuffer output = {piece.data(), piece.size(), 0};
    const size_t result = ::ZSTD_decompressStream(context.get(), &output, &input);
    if (::ZSTD_getErrorCode(result) == ZSTD_error_frameParameter_windowTooLarge) {
      return HttpError{400, "undecodable_body",
                       "The zstd body needs a window above 8 MiB; compress it at level 19 or "
                       "lower, and without long-distance matching."};
    }
    if (::ZSTD_isError(result) != 0) return Undecodable("zstd", ::ZSTD_getErrorName(result));
    if (!sink({piece.data(), output.pos})) return std::nullopt;
    if (input.pos < input.size) continue;
    if (result == 0) return std::nullopt;  // The last frame has ended.
    if (output.pos < output.size) return Undecodable("zstd", "it is cut off");
  }
}

std::optional<HttpError> DecodePieces(BodyCoding::Kind kind, std::string_view body,
                                      const PieceSink& sink) {
  if (kind != BodyCoding::Kind::kGzip) return DecodeZstd(body, sink);
  const Status status = Gunzip(body, sink);
  if (status.ok()) return std::nullopt;
  return Undecodable("gzip", MessageOf(status));
}

// The codings in all fields of that name, in lower case and with ", " between them.
std::string CodingsOf(const HttpHeaders& headers) {
  // Some clients put the charset or the media type of a plain body here.
  constexpr std::string_view kPlain[] = {"",     "identity",   "utf-8",
                                         "utf8", "iso-8859-1", "application/json"};
  std::string codings;
  for (const auto& [name, value] : headers) {
    if (!EqualsIgnoreCase(name, kCodingField)) continue;
    for (const std::string_view item : SplitList(value)) {
      std::string coding = LowerCase(item);
      std::erase_if(coding, [](char c) { return c == ' ' || c == '\t'; });
      if (std::ranges::count(kPlain, coding) > 0) continue;
      codings += codings.empty() ? coding : ", " + coding;
    }
  }
  return codings;
}

}  // namespace

std::optional<HttpError> MeasureBody(const HttpRequest& request, size_t max_bytes,
                                     BodyCoding* out) {
  *out = {};
  const std::string codings = CodingsOf(request.headers);
  if (codings.empty() || request.body.empty()) return std::nullopt;
  if (codings != "gzip" && codings != "x-gzip" && codings != "zstd") {
    return HttpError{415, "unsupported_content_encoding",
                     fmt::format("Content-Encoding '{}' is not supported; send the body "
                                 "uncompressed, or compressed once with gzip or zstd.",
                                 Excerpt(codings))};
  }
  out->kind = codings == "zstd" ? BodyCoding::Kind::kZstd : BodyCoding::Kind::kGzip;
  const auto count = [&](std::string_view piece) {
    out->decoded_bytes += piece.size();
    return out->decoded_bytes <= max_bytes;
  };
  if (auto error = DecodePieces(out->kind, request.body, count)) return error;
  if (out->decoded_bytes <= max_bytes) return std::nullopt;
  return HttpError{413, "body_too_large",
                   fmt::format("The decoded body is larger than {} bytes.", max_bytes)};
}

size_t DecodedBytesUpTo(size_t max_bytes, const HttpRequest& request) {
  BodyCoding coding;
  if (request.body.size() <= max_bytes) MeasureBody(request, max_bytes, &coding);
  return std::max(request.body.size(), coding.decoded_bytes);
}

void DecodeBody(const BodyCoding& coding, HttpRequest* request) {
  if (coding.kind == BodyCoding::Kind::kNone) return;
  std::string body;
  body.reserve(coding.decoded_bytes);
  const auto append = [&](std::string_view piece) {
    body.append(piece);
    return true;
  };
  const std::optional<HttpError> error = DecodePieces(coding.kind, request->body, append);
  KV_CHECK(!error.has_value());  // MeasureBody has decoded the same bytes.
  request->body.swap(body);
  HttpHeaders headers;
  for (const auto& [name, value] : request->headers) {
    if (!EqualsIgnoreCase(name, kCodingField)) headers.Add(name, value);
  }
  request->headers = std::move(headers);
}

}  // namespace kvasir
