// AskHub and FetchBytes of io/fetch.h, whose answers go into memory.
#include <algorithm>
#include <cstdio>
#include <utility>

#include "base/strings.h"
#include "io/curl_transfer.h"
#include "io/fetch.h"

namespace kvasir {
namespace {

constexpr size_t kMaxPageBytes = size_t{64} << 20;

class PageTransfer final : public CurlTransfer {
 public:
  using CurlTransfer::CurlTransfer;

  StatusOr<HubPage> Page(const std::string& path) {
    KV_RETURN_IF_ERROR(AimAtHub(path));
    KV_RETURN_IF_ERROR(AskUntilDone());
    // <URL>; rel="next". A mirror may leave the hub's own address in it.
    const std::string link = Header("Link");
    const size_t end = link.find(">; rel=\"next\"");
    const size_t begin = link.rfind("/api/", end);
    if (end == std::string::npos) return HubPage{std::move(body_), ""};
    if (begin == std::string::npos)
      return InvalidArgument("{}: names a strange next page", options_.hub.endpoint);
    return HubPage{std::move(body_), link.substr(begin, end - begin)};
  }

  StatusOr<FilePiece> Piece(uint64_t offset, uint64_t count) {
    offset_ = offset;
    count_ = count;
    KV_RETURN_IF_ERROR(AimAtUrl().status());
    KV_RETURN_IF_ERROR(AskUntilDone());
    return FilePiece{body_.substr(skipped_bytes_), file_bytes_};
  }

 private:
  Status Attempt() override {
    body_.clear();
    length_.reset();
    const std::string range = count_ > 0 ? fmt::format("{}-{}", offset_, offset_ + count_ - 1) : "";
    KV_ASSIGN_OR_RETURN(const bool has_ended, Ask(range, ""));
    const bool is_whole = length_.has_value() ? has_announced_bytes() : has_ended;
    return is_whole ? OkStatus() : CutOff();
  }

  Status CheckHead() override {
    const bool is_range = count_ > 0 && http_status() == 206;
    if (http_status() != 200 && !is_range) return Refusal();
    length_ = ParseNumber<uint64_t>(Header("Content-Length"));
    return count_ > 0 ? CheckPiece(is_range) : OkStatus();
  }

  // A server that ignores ranges sends the file from its start.
  Status CheckPiece(bool is_range) {
    unsigned long long first = 0, last = 0, total = length_.value_or(0);
    const bool is_known =
        !is_range || std::sscanf(Header("Content-Range").c_str(), "bytes %llu-%llu/%llu", &first,
                                 &last, &total) == 3;
    const uint64_t end = std::min<uint64_t>(offset_ + count_, total);
    if (!is_known || first > offset_ || end <= offset_ || end - first > kMaxPageBytes) {
      return Unimplemented("{}: the server does not send the bytes from {} on", Here(), offset_);
    }
    file_bytes_ = total;
    skipped_bytes_ = offset_ - first;
    length_ = end - first;
    return OkStatus();
  }

  Status Take(std::string_view bytes) override {
    body_.append(count_ > 0 ? bytes.substr(0, *length_ - body_.size()) : bytes);
    if (body_.size() <= kMaxPageBytes) return OkStatus();
    return InvalidArgument("{}: the answer has more than {} bytes", Here(), kMaxPageBytes);
  }

  bool has_announced_bytes() const override { return body_.size() == length_; }
  bool has_enough() const override { return count_ > 0 && has_announced_bytes(); }
  FetchProgress Progress(const std::string& note) const override {
    return {0, length_, false, note};
  }

  uint64_t offset_ = 0;
  uint64_t count_ = 0;  // 0: a page is wanted, and not a piece of a file.
  uint64_t file_bytes_ = 0;
  uint64_t skipped_bytes_ = 0;  // Those of the answer before the piece.
  std::string body_;
  std::optional<uint64_t> length_;  // What body_ will have, if the server has said it.
};

}  // namespace

StatusOr<HubPage> AskHub(const std::string& path, const FetchOptions& options) {
  return PageTransfer(options).Page(path);
}

StatusOr<FilePiece> FetchBytes(const FetchOptions& options, uint64_t offset, uint64_t count) {
  return PageTransfer(options).Piece(offset, count);
}

}  // namespace kvasir
