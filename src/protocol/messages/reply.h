// Replies of Anthropic's API as JSON text: messages, the events of their streams, errors.
//
// Thread: MessagesReply: one at a time; FormatMessagesError is a pure function.
// Source: Anthropic API reference, "Messages", "Streaming Messages" and "Errors".
#ifndef KVASIR_PROTOCOL_MESSAGES_REPLY_H_
#define KVASIR_PROTOCOL_MESSAGES_REPLY_H_

#include <string>
#include <string_view>

#include "protocol/block_reply.h"
#include "protocol/error.h"

namespace kvasir {

class MessagesReply : public BlockReply {
 public:
  explicit MessagesReply(const Generation& generation);

  void ShowProgress(size_t prompt, const PromptProgress& progress) override;
  void KeepAlive() override;
  void SendEmptyEvent() override;

 private:
  std::string Whole() const override;
  void OnOpen(uint64_t prompt_tokens) override;
  void OnBegin(const Block& block) override;
  void OnText(const Block& block, std::string_view text) override;
  void OnEnd(const Block& block) override;
  void OnFinish() override;
  std::string StopReason() const;
  std::string WithSources(std::string message) const;

  const std::string id_;
  const std::string model_;
  const std::string sources_;  // From SourcesMember.
  const bool fills_context_;
};

// An error, as the body of a reply and as an event.
std::string FormatMessagesError(const ApiError& error);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_MESSAGES_REPLY_H_
