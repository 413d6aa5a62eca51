// Bookmarks: describes an answer as it is written, so that another server can continue it (wire/frames.h),
// or a retry (door/abandoned_answers.h).
//
// The first bookmark has what the server chose by chance or by the clock, and a digest of the model,
// its settings and the prompts. Then follows each event that the ReplyWriter got. The next server
// gives these events to its own writer and drops the output, which rebuilds half-parsed calls, counts
// and all that the last event repeats. The engine appends the tokens to its sequences, which rebuilds
// grammar, penalties and stop strings, and goes on as after a preemption.
//
// Bookmarks are input, and may come from another release. They are refused if the digest differs, if
// an event makes the writer send another number of events, or if the tokens spell another text.
//
// Format: bookmark_text.h.
// Thread: the exchange's strand.
#ifndef KVASIR_API_HANDOVER_BOOKMARKS_H_
#define KVASIR_API_HANDOVER_BOOKMARKS_H_

#include <cstddef>
#include <cstdint>
#include <ctime>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "api/call.h"
#include "protocol/generation.h"
#include "protocol/reply_writer.h"

namespace kvasir {

// The bookmarks that came with a request.
struct BegunAnswer {
  std::string digest;
  uint64_t seed = 0;
  std::tm local_time = {};
  // These four are as in Generation.
  uint64_t random = 0;
  int64_t created = 0;
  std::string model_name;
  std::string fingerprint;
  std::string quotes;       // From BookmarkOfQuotes, for an answer of a library.
  std::string start;        // The first bookmark.
  std::string events;       // Not checked yet.
  size_t untold_bytes = 0;  // The end of `events` that the router has not got.
};

// Whether the answer was begun with this model, its settings and these prompts. REQUIRES: call.begun.
bool FitsBegunAnswer(const ApiCall& call, const Generation& generation);

// Whether an unfinished choice of the answer is in a loop. REQUIRES: call.begun; it is not streamed.
bool ContinuesLoop(const ApiCall& call, const Generation& generation);

class Bookmarks {
 public:
  // Gives an event to the ReplyWriter.
  using Write = std::function<void(size_t prompt, TokenEvent&& event)>;

  // `stream` gets the writer's events. The references must outlive it.
  // REQUIRES: the generation still has its prompts, also during Replay.
  Bookmarks(const ApiCall& call, const Generation& generation, uint64_t seed, EventStream& stream,
            Write write);

  const std::string& answers_tag() const { return answers_tag_; }
  // All bookmarks so far, unless the reply is a stream.
  const std::string& all() const { return bookmark_; }

  // Writes the events of the earlier servers, and empties the stream. REQUIRES: call.begun.
  std::optional<ApiError> Replay();
  // Whether the earlier servers have finished all answers to this prompt.
  bool IsFinished(size_t prompt) const;
  bool HasLoop() const;
  // Adds what they have generated for a prompt to its request, and to its summary.
  void AddBegun(size_t prompt, GenerateRequest* request) const;
  void AddBegun(size_t prompt, RequestSummary* summary) const;

  // Writes an event of the engine, unless it was replayed.
  void Add(size_t prompt, TokenEvent&& event);
  // A frame with `data` and the bookmark since the last frame. Empty if there is nothing to say.
  std::string TakeFrame(int status, std::string_view data, const TokenCounts& usage);

 private:
  struct Begun {  // One prompt.
    std::vector<BegunChoice> choices;
    uint32_t positions = 0;  // Scored tokens of the prompt, until the engine has repeated them.
    std::optional<uint32_t> cached_tokens;  // Set once a choice has begun.
  };

  // Notes a replayed event. False if the engine cannot have sent it.
  bool Follow(size_t prompt, const TokenEvent& event);
  // Returns how many events the writer has sent for it.
  uint64_t WriteCounted(size_t prompt, TokenEvent&& event);

  const ApiCall& call_;
  const Generation& generation_;
  EventStream& stream_;
  const Write write_;
  const std::string answers_tag_;
  const std::string digest_;
  std::map<size_t, Begun> begun_;  // By prompt.
  std::string bookmark_;
  size_t told_bytes_ = 0;  // The part of it that the router has.
};

}  // namespace kvasir

#endif  // KVASIR_API_HANDOVER_BOOKMARKS_H_
