// RespReader: cuts what a Redis server sends into replies, or what a client sends into commands.
//
// A large value is received straight into the memory where it belongs, without a copy. Whatever a
// peer sends, the reader needs at most a few MiB for it.
//
//   while (true) {
//     KV_ASSIGN_OR_RETURN(std::optional<RespReply> reply, reader.Next(place));
//     if (reply.has_value()) return *reply;
//     reader.Received(readv(socket, reader.Space().data(), 2));
//   }
//
// One form is Kvasir's own. "@LENGTH\r\n" stands for a value whose bytes travel beside the
// connection, over RDMA. It is an error until AllowValuesBeside is called.
// Thread: one at a time.
// Source: RESP, version 2 (https://redis.io/docs/latest/develop/reference/protocol-spec/).
#ifndef KVASIR_STORE_REDIS_RESP_H_
#define KVASIR_STORE_REDIS_RESP_H_

#include <sys/uio.h>

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"

namespace kvasir {

struct RespReply {
  enum class Type : uint8_t {
    kNothing,  // The key does not exist.
    kText,
    kError,
    kNumber,
    kArray,
    kPlaced,   // A value that is now in its place.
    kSkipped,  // A large value that did not fit its place exactly, and was thrown away.
  };

  Type type = Type::kNothing;
  std::string text;  // For kText and kError.
  int64_t number = 0;
  std::vector<RespReply> elements;
};

struct RespCommand {
  std::vector<std::string> words;  // The command's name and its arguments; at least one.
  size_t value_bytes = 0;          // Not 0: a large value follows as the last argument.
  bool continues = false;          // Another part follows (CommandLimits::in_parts).
};

class RespReader {
 public:
  static constexpr size_t kMaxValueBytes = size_t{513} << 20;  // Redis's limit, and a header.
  static constexpr size_t kMaxTextBytes = size_t{16} << 10;    // Longer strings are large values.
  static constexpr size_t kMaxReplyBytes = size_t{1} << 20;    // For all other replies.

  // Only the last argument of a command may be longer than kMaxWordBytes.
  static constexpr size_t kMaxWordBytes = 4096;
  static constexpr size_t kMaxWords = 1024;
  struct CommandLimits {
    size_t text_bytes = 0;  // The whole command without its value.
    size_t value_bytes = 0;
    // Lifts the two limits above: a command comes in parts, of zero to eight words and a value.
    bool in_parts = false;
  };

  RespReader();

  // The next reply; nullopt if it is not complete yet. Fails if this is not RESP, and the rest of
  // the stream then means nothing.
  // `place`: the memory for the reply's value, if the value has exactly this length. A caller that
  // has given the memory away passes an empty span from then on; the rest of the value is dropped.
  StatusOr<std::optional<RespReply>> Next(std::span<std::byte> place);

  // The next command: an array of strings, or a line of words as people type it. nullopt if it is
  // not complete yet. If it has a value, call PlaceValue, and then Next until that returns a reply.
  // kDataLoss: the peer speaks a binary protocol, and could misread an answer.
  StatusOr<std::optional<RespCommand>> NextCommand(const CommandLimits& limits);
  // `place` has the length of the value, or is empty to throw the value away.
  void PlaceValue(std::span<std::byte> place);

  // From now on, large values of up to `max_bytes` need no place, and are replies of type kText.
  void KeepLargeValues(size_t max_bytes) { max_kept_bytes_ = max_bytes; }

  void AllowValuesBeside() { beside_allowed_ = true; }
  // Whether the next bytes must come from beside the connection. Space() is then one range, which
  // has no address if the bytes are to be thrown away.
  bool awaits_beside() const { return in_value_ && beside_ && value_left_ > 0; }

  // Where to write the next bytes of the stream. Valid until the next call of Next. Before
  // that call, Received must be told of all bytes that were written there.
  std::array<iovec, 2> Space();
  void Received(size_t bytes);

  // Whether bytes have arrived that belong to no complete reply or command.
  bool in_reply() const { return in_value_ || words_left_ > 0 || begin_ < end_; }

 private:
  bool BeginsValue(std::string_view rest, std::span<std::byte> place);
  void BeginValue(size_t bytes, bool beside);
  StatusOr<std::optional<RespReply>> TakeValue();
  StatusOr<std::optional<RespCommand>> TakeArray(std::string_view rest,
                                                 const CommandLimits& limits);
  StatusOr<std::optional<RespCommand>> TakeTypedLine(std::string_view rest);

  std::vector<char> buffer_;
  size_t begin_ = 0;  // What has arrived and is not parsed yet: [begin_, end_) of buffer_.
  size_t end_ = 0;
  int64_t words_left_ = 0;  // For the next parts of a command.

  // The large value that is arriving. Next leaves none of its bytes in buffer_.
  bool in_value_ = false;
  size_t value_left_ = 0;
  bool placing_ = false;        // Otherwise it is thrown away.
  std::span<std::byte> place_;  // For the whole value.
  std::string kept_;            // The place of a value that is kept.
  size_t max_kept_bytes_ = 0;
  bool beside_ = false;
  bool beside_allowed_ = false;
};

// Encodes a command for a server. The caller must send `following` more arguments.
std::string EncodeRespCommand(const std::vector<std::string>& arguments, size_t following = 0);
std::string EncodeRespString(std::string_view text);

}  // namespace kvasir

#endif  // KVASIR_STORE_REDIS_RESP_H_
