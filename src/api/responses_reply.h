// Replies of OpenAI's Responses API as JSON text: responses and the events of their streams.
//
// Thread: one at a time.
// Source: OpenAI API reference, "The response object" and "Streaming events" of Responses.
#ifndef KVASIR_API_RESPONSES_REPLY_H_
#define KVASIR_API_RESPONSES_REPLY_H_

#include <cstdint>
#include <string>
#include <string_view>
#include <utility>

#include "api/block_reply.h"

namespace kvasir {

class ResponsesReply : public BlockReply {
 public:
  // `id`: letters and digits, from which the ids of the response and its items are made. `settings`
  // is the JSON object of those fields of the request that the response repeats.
  ResponsesReply(std::string id, std::string model, int64_t created, std::string settings)
      : id_(std::move(id)),
        model_(std::move(model)),
        created_(created),
        settings_(std::move(settings)) {}

  std::string ErrorEvent(const ApiError& error) override;
  std::string Whole() const override;

 private:
  enum class Status : uint8_t { kInProgress, kCompleted, kIncomplete };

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
  void SendNumbered(std::string_view type, std::string members);

  const std::string id_;
  const std::string model_;
  const int64_t created_;
  const std::string settings_;
  uint64_t next_number_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_API_RESPONSES_REPLY_H_
