// Replies of OpenAI's Responses API as JSON text: responses and the events of their streams.
//
// Thread: one at a time.
// Source: OpenAI API reference, "The response object" and "Streaming events" of Responses.
#ifndef KVASIR_PROTOCOL_RESPONSES_REPLY_H_
#define KVASIR_PROTOCOL_RESPONSES_REPLY_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "protocol/block_reply.h"
#include "protocol/custom_input.h"
#include "protocol/error.h"

namespace kvasir {

class ResponsesReply : public BlockReply {
 public:
  explicit ResponsesReply(const Generation& generation);

  void ShowProgress(size_t prompt, const PromptProgress& progress) override;
  std::optional<StoredReply> TakeStored() override;
  std::string FinishStored(bool stored) override;
  std::string Finish(const UsageCounts& usage) override;
  void KeepAlive() override;
  void Fail(const ApiError& error) override;

 private:
  enum class Status : uint8_t { kInProgress, kCompleted, kIncomplete, kFailed };

  std::string Whole() const override;
  void OnOpen(uint64_t prompt_tokens) override;
  void OnBegin(const Block& block) override;
  void OnText(const Block& block, std::string_view text) override;
  void OnEnd(const Block& block) override;
  void OnFinish() override;

  const ToolAlias* AliasOf(const Block& block) const;  // nullptr unless a call has one.
  bool IsCustomCall(const Block& block) const;
  std::string ItemId(size_t index) const;
  // Item, Response and Part return JSON.
  std::string Item(size_t index, Status status, bool with_text = true) const;
  std::string Response(Status status, const ApiError* error = nullptr) const;
  std::string Part(const Block& block, std::string_view text) const;
  Status final_status() const;
  void SendCustomInput(const Block& block, bool ended);
  // Sends the event `type` with the members of the JSON object `members`, numbered.
  void SendNumbered(std::string_view type, std::string_view members);

  const std::string id_;  // The ids of the response and its items are made from it.
  const std::string model_;
  Sources sources_;
  const int64_t created_;
  int64_t completed_ = 0;
  std::string settings_;  // GenerationParameters::repeated_json.
  const ToolAliases aliases_;
  CustomInput custom_input_;
  std::string stored_;  // GenerationParameters::stored_json.
};

std::string FormatResponsesError(const ApiError& error);
// The event with an error that follows `sent` other events.
std::string FormatResponsesErrorEvent(const ApiError& error, uint64_t sent);
// As Protocol::lost_reply_events.
std::string FormatLostResponse(const ApiError& error, uint64_t sent, std::string_view id);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_RESPONSES_REPLY_H_
