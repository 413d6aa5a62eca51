// Delivery: the way in which a generated reply reaches its client: streamed, unstreamed, unstreamed in
// parts, or unstreamed in frames for a router. A router's stream is a streamed reply whose pieces are
// framed.
// Thread: the exchange's strand.
#ifndef KVASIR_API_GENERATE_DELIVERY_H_
#define KVASIR_API_GENERATE_DELIVERY_H_

#include <chrono>
#include <cstddef>
#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "api/call.h"
#include "api/handover/bookmarks.h"
#include "protocol/generation.h"
#include "protocol/reply_writer.h"
#include "wire/token_counts.h"

namespace kvasir {

// The frames that a router gets (wire/frames.h).
struct RouterFrames {
  Bookmarks& bookmarks;
  std::function<TokenCounts()> usage;
  HttpHeaders headers;
};

class Delivery {
 public:
  // The references must outlive the result. REQUIRES: the generation still has its prompts.
  static std::unique_ptr<Delivery> For(const ApiCall& call, const Generation& generation,
                                       ReplyWriter& writer, EventStream& events,
                                       const std::optional<RouterFrames>& frames);
  virtual ~Delivery() = default;

  // The time between two calls of OpensUnaccepted or, after Open, of ShowLife.
  virtual std::chrono::milliseconds pause() const = 0;
  // Whether the reply must begin although the engine has not accepted the request yet.
  virtual bool OpensUnaccepted() { return false; }
  // The memory that the reply takes, or must have room for.
  virtual size_t bytes() const = 0;

  // The methods after Open require it. Finish, Fail or HandOver is the last call.
  virtual void Open() = 0;
  virtual void ShowLife() = 0;
  virtual void ShowProgress(size_t /*prompt*/, const PromptProgress& /*progress*/) {}
  // Sends the writer's new events.
  virtual void Flush() = 0;
  // `whole` is the result of ReplyWriter::Finish.
  virtual void Finish(std::string whole) = 0;
  virtual void Fail(const ApiError& error) = 0;
  // Gives the answer back to the router, which ends the connection. REQUIRES: it has frames.
  virtual void HandOver() {}
};

}  // namespace kvasir

#endif  // KVASIR_API_GENERATE_DELIVERY_H_
