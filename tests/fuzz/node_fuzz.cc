// Any bytes from a client of a storage node, cut into any pieces: the commands that the reader finds,
// and where it gives up, do not depend on the cutting, and no command exceeds its limits.
//
// The first byte of the input is the size of the pieces, the second the limit of a command's text, in
// units of 32 bytes; the rest is what the client sends.
#include <sys/uio.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/check.h"
#include "store/redis/resp.h"
#include "tests/fuzz/fuzz_target.h"

namespace kvasir {
namespace {

// A text with all commands in `bytes`, which arrive in pieces.
std::string NodeCommands(std::string_view bytes, size_t piece,
                         const RespReader::CommandLimits& limits) {
  RespReader reader;
  std::vector<std::byte> value;  // Not empty while a value arrives.
  std::string seen;
  while (true) {
    if (!value.empty()) {
      const auto end = reader.Next(value);
      if (!end.ok()) return seen + "wrong";
      if (end->has_value()) {
        seen.append(reinterpret_cast<const char*>(value.data()), value.size());
        value.clear();
        continue;
      }
    } else {
      const auto next = reader.NextCommand(limits);
      if (!next.ok()) return seen + "wrong";
      if (const std::optional<RespCommand>& command = *next; command.has_value()) {
        KV_CHECK(!command->words.empty() || (limits.in_parts && command->value_bytes > 0));
        KV_CHECK_LE(command->words.size(), RespReader::kMaxWords);
        KV_CHECK_LE(command->value_bytes, limits.value_bytes);
        size_t text_bytes = 0;
        for (const std::string& word : command->words) text_bytes += word.size();
        KV_CHECK_LE(text_bytes, limits.text_bytes);
        seen += EncodeRespCommand(command->words);
        value.resize(command->value_bytes);
        if (!value.empty()) reader.PlaceValue(value);
        continue;
      }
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

KVASIR_FUZZ_TARGET(node) {
  if (size < 2) return;
  const std::string_view bytes(reinterpret_cast<const char*>(data) + 2, size - 2);
  for (const auto& [value_bytes, in_parts] :
       {std::pair{0U, false}, {8192U, false}, {8192U, true}}) {
    const kvasir::RespReader::CommandLimits limits = {(size_t{data[1]} + 1) * 32, value_bytes,
                                                      in_parts};
    const std::string whole = kvasir::NodeCommands(bytes, SIZE_MAX, limits);
    KV_CHECK(kvasir::NodeCommands(bytes, std::max<size_t>(1, data[0]), limits) == whole);
    KV_CHECK(kvasir::NodeCommands(bytes, 1, limits) == whole);
  }
}
