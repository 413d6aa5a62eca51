// The format in which a server replies to a router, so that the router can continue an answer on
// another server.
//
// The router's request has the header kRouterField. The server confirms it with kAnswersField, and
// sends its reply, streamed or not, in frames:
//
//   :kvasir STATUS BOOKMARK_BYTES DATA_BYTES PROMPT CACHED GENERATED\n<bookmark><data>
//
// The last three numbers count tokens. The data is for the client. The "bookmark" is the state that a
// server needs to resume: it describes the tokens since the last frame (api/handover). The router keeps
// it without reading it, and passes on only complete frames. To continue the answer, it sends the
// request again, with all bookmarks in front of the body and their length in kRouterField.
//
// Keep-alive comments of server-sent events may come between frames. An unstreamed reply has "pulses"
// instead, which are frames with status 0 and no bytes. A pulse says that the answer is advancing, so
// the router may keep the client's connection alive.
// Thread: pure functions.
#ifndef KVASIR_WIRE_FRAMES_H_
#define KVASIR_WIRE_FRAMES_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "http/parser.h"
#include "wire/fields.h"
#include "wire/token_counts.h"

namespace kvasir {

// The content type of an unstreamed reply in frames. Only its last frame has data.
inline constexpr const char* kWholeFramesType = "application/x-kvasir-frames";

// A frame's status is one of these two constants, or the reply's HTTP status if the frame ends the answer.
inline constexpr int kMoreFrames = 0;
// The server is shutting down, and has saved the answer's KV so that another one can continue. Until the
// router closes this connection, the server would still take the answer back.
inline constexpr int kHandedOver = 307;

// The first line of a frame.
struct FrameHead {
  int status = kMoreFrames;
  uint64_t bookmark_bytes = 0;
  uint64_t data_bytes = 0;
  // For the whole answer so far, not only for this frame. Counts that the line lacks are 0.
  TokenCounts usage = {};
};

std::string FormatFrame(int status, std::string_view bookmark, std::string_view data,
                        const TokenCounts& usage = {});
// Returns nullopt if `line`, which has no line break, does not begin a frame.
std::optional<FrameHead> ReadFrameHead(std::string_view line);

// Removes a decimal number from the start of `text`, and one space after it if there is one. Returns the
// number, or nullopt if `text` does not begin with one.
std::optional<uint64_t> TakeDecimal(std::string_view* text);
// Returns the number with which the header `name` begins; nullopt if there is no such header or number.
std::optional<uint64_t> NumberIn(const HttpHeaders& headers, std::string_view name);

}  // namespace kvasir

#endif  // KVASIR_WIRE_FRAMES_H_
