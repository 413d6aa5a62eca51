// Any bytes from a Redis server, cut into any pieces: the replies that the reader finds, and where it
// gives up, do not depend on the cutting, and it never writes into memory that was given away.
//
// The first byte of the input is the size of the pieces, the second the length of the place for
// values, in units of 8 bytes; the rest is what the server sends.
#include <sys/uio.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/check.h"
#include "store/redis/resp.h"
#include "tests/fuzz/fuzz_target.h"

namespace kvasir {
namespace {

void Describe(const RespReply& reply, std::string* seen) {
  *seen += fmt::format("({} {} {}", static_cast<int>(reply.type), reply.number, reply.text);
  for (const RespReply& element : reply.elements) Describe(element, seen);
  *seen += ")";
}

// A text with all replies in `bytes`, which arrive in pieces. From reply number `returned` on, the
// place for values has been given away.
std::string Replies(std::string_view bytes, size_t piece, size_t place_bytes, size_t returned) {
  RespReader reader;
  std::vector<std::byte> place(place_bytes);
  std::string seen;
  for (size_t count = 0;;) {
    const std::vector<std::byte> before = place;
    const auto reply = reader.Next(count < returned ? std::span(place) : std::span<std::byte>());
    if (!reply.ok()) return seen + "wrong";
    if (count >= returned) KV_CHECK(place == before);
    if (reply->has_value()) {
      Describe(**reply, &seen);
      if ((*reply)->type == RespReply::Type::kPlaced) {
        seen.append(reinterpret_cast<const char*>(place.data()), place.size());
      }
      ++count;
      continue;
    }
    if (bytes.empty()) return seen;
    size_t received = 0;
    for (const iovec& space : reader.Space()) {
      const size_t size = std::min({piece - received, space.iov_len, bytes.size()});
      if (size > 0) std::memcpy(space.iov_base, bytes.data(), size);
      bytes.remove_prefix(size);
      received += size;
    }
    KV_CHECK_GT(received, 0u);
    reader.Received(received);
  }
}

}  // namespace
}  // namespace kvasir

KVASIR_FUZZ_TARGET(resp) {
  if (size < 2) return;
  const std::string_view bytes(reinterpret_cast<const char*>(data) + 2, size - 2);
  const size_t piece = std::max<size_t>(1, data[0]);
  const size_t place_bytes = size_t{data[1]} * 8;
  for (const size_t returned : {0, 1, 1000}) {
    const std::string whole = kvasir::Replies(bytes, SIZE_MAX, place_bytes, returned);
    KV_CHECK(kvasir::Replies(bytes, piece, place_bytes, returned) == whole);
    KV_CHECK(kvasir::Replies(bytes, 1, place_bytes, returned) == whole);
  }
}
