// Replies of OpenAI's Responses API as JSON text: responses and the events of their streams.
//
// Thread: one at a time.
// Source: OpenAI API reference, "The response object" and "Streaming events" of Responses.
#ifndef KVASIR_API_PROTOCOLS_RESPONSES_REPLY_H_
#define KVASIR_API_PROTOCOLS_RESPONSES_REPLY_H_

#include <cstdint>
#include <string>
#include <string_view>

#include "api/error.h"
#include "api/protocols/block_reply.h"

namespace kvasir {

class ResponsesReply : public BlockReply {
 public:
  explicit ResponsesReply(const Generation& generation);

 private:
  enum class Status : uint8_t { kInProgress, kCompleted, kIncomplete };

  std::string Whole() const override;
  void OnOpen(uint64_t prompt_tokens) override;
  void OnBegin(const Block& block) override;
  void OnText(const Block& block, std::string_view text) override;
  void OnEnd(const Block& block) override;
  void OnFinish() override;

  std::string ItemId(size_t index) const;
  std::string Item(size_t index, Status status) const;  // Item, Response and Part return JSON.
  std::string Response(Status status) const;
  std::string Part(const Block& block, std::string_view text) const;
  Status final_status() const;
  // Sends the event `type` with the members of the JSON object `members`, numbered.
  void SendNumbered(std::string_view type, std::string_view members);

  const std::string id_;  // The ids of the response and its items are made from it.
  const std::string model_;
  const int64_t created_;
  const std::string settings_;  // GenerationParameters::repeated_json.
};

// The event with an error that follows `sent` other events.
std::string FormatResponsesErrorEvent(const ApiError& error, uint64_t sent);

}  // namespace kvasir

#endif  // KVASIR_API_PROTOCOLS_RESPONSES_REPLY_H_
