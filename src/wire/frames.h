// How a server and a router talk, so that the router can continue an answer on another server.
//
// The router's request has the header kRouterField. The server confirms it with kAnswersField, and
// sends its reply, streamed or not, in frames:
//
//   :kvasir STATUS BOOKMARK_BYTES DATA_BYTES PROMPT CACHED GENERATED\n<bookmark><data>
//
// The data is for the client. The bookmark describes what the server has done since the last frame
// (api/handover). The router keeps it without reading it, and passes on only complete frames. To continue
// the answer, it sends the request again, with all bookmarks in front of the body. The value of
// kRouterField is their length. Keep-alive comments may come between frames.
// A frame with status 0 and no bytes is a pulse: the engine advances an unstreamed answer, and the
// router may keep the client's connection alive.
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

// The content type of the frames of a reply that is not streamed. Only the last one has data.
inline constexpr const char* kWholeFramesType = "application/x-kvasir-frames";

// The status of a frame is one of these, or the HTTP status of the reply that the frame ends.
inline constexpr int kMoreFrames = 0;
// The server is shutting down and has saved the answer's KV. Until the router closes the connection,
// it would take the answer back.
inline constexpr int kHandedOver = 307;

struct FrameHead {
  int status = kMoreFrames;
  uint64_t bookmark_bytes = 0;
  uint64_t data_bytes = 0;
  TokenCounts usage = {};  // The whole answer's, so far.
};

std::string FormatFrame(int status, std::string_view bookmark, std::string_view data,
                        const TokenCounts& usage = {});
// nullopt if `line`, which has no line break, does not begin a frame.
std::optional<FrameHead> ReadFrameHead(std::string_view line);

// Takes a decimal number and one blank, if there is one, from the start of `text`.
std::optional<uint64_t> TakeDecimal(std::string_view* text);
// The number with which a header begins.
std::optional<uint64_t> NumberIn(const HttpHeaders& headers, std::string_view name);

}  // namespace kvasir

#endif  // KVASIR_WIRE_FRAMES_H_
