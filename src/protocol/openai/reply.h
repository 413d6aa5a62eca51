// Replies of the OpenAI API as JSON text: whole ones, chunks of a stream, log-probabilities of both
// kinds, usage.
//
// Thread: pure functions.
// Source: OpenAI API reference, "The chat completion object", "The chat completion chunk object",
// "The completion object".
#ifndef KVASIR_PROTOCOL_OPENAI_REPLY_H_
#define KVASIR_PROTOCOL_OPENAI_REPLY_H_

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/json.h"
#include "protocol/reply_writer.h"
#include "request/request.h"
#include "text/chat/answer_parser.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {

// What all replies to one request have in common.
struct ReplyStyle {
  bool chat = true;
  std::string id;
  int64_t created = 0;  // Unix time.
  std::string model;
  std::string fingerprint;
  std::string sources;  // From SourcesMember. A stream has it in a role chunk.
  bool flex = false;
  const Tokenizer* tokenizer = nullptr;  // Names the tokens of log-probabilities.
  bool logprobs = false;
  bool tokens_as_ids = false;  // "token_id:42" in place of the text.
  bool usage_in_stream = false;
  const UsageCounts* usage_so_far = nullptr;  // Not null: every event of a stream shows it.
  mutable std::string chunk_head =
      {};  // FormatChunk keeps it, so the fields above must not change then.
};

// A token whose log-probability is reported; the first of a prompt has none.
struct ScoredToken {
  TokenId token{};
  std::optional<LogProbReport> report;
  bool silent = false;  // Not in the text: a BOS that was put in front of it.
};

// An item of a chat's log-probabilities.
Json ChatTokenWithTop(const ReplyStyle& style, TokenId id, const LogProbReport& report);

// A tool call, or what a chunk adds to it.
struct ToolCallPiece {
  uint32_t index = 0;
  std::string id;  // Like `name`, empty in chunks that only continue the arguments.
  std::string name;
  std::string arguments;
  bool custom = false;  // `arguments` are the input of a custom tool.
};

// A choice, or what a chunk adds to it.
struct ChoicePiece {
  uint32_t index = 0;
  std::string text = {};
  std::vector<ScoredToken> tokens = {};  // With log-probabilities.
  size_t first_offset = 0;               // Characters of the choice before these tokens.
  FinishReason finish = FinishReason::kNone;
  // Empty unless the request asked for them.
  std::vector<TokenId> token_ids = {};
  std::span<const TokenId> prompt_token_ids = {};
  std::span<const ScoredToken> prompt_logprobs = {};
  std::string reasoning = {};  // This and the following fields are for chat only.
  std::vector<ToolCallPiece> calls = {};
  // The choice has tool calls, perhaps in earlier chunks, and the last of them is complete.
  bool calls_tools = false;
};

// Adds what the answer's parser found to `piece`.
void AddEvent(AnswerEvent event, ChoicePiece* piece);

// The whole reply.
std::string FormatReply(const ReplyStyle& style, const std::vector<ChoicePiece>& choices,
                        const UsageCounts& usage, const std::optional<Explanation>& explanation);

// The first chunk of a chat choice: its role.
std::string FormatRoleChunk(const ReplyStyle& style, uint32_t index,
                            std::span<const TokenId> prompt_token_ids = {});
// Removes the role from the role chunk of choice 0. Clients would join two roles into one word. False if `chunk` is another one.
bool RemoveFirstRole(std::string* chunk);
// A chunk with the new part of a choice. A chunk with a finish reason is the choice's last.
std::string FormatChunk(const ReplyStyle& style, const ChoicePiece& piece);
// A chunk that adds nothing to the choice with this index, and tells the progress of its prompt.
std::string FormatProgressChunk(const ReplyStyle& style, uint32_t index,
                                const PromptProgress& progress);
// A chunk without a choice, but with usage, the explanation, or both.
std::string FormatClosingChunk(const ReplyStyle& style, const std::optional<UsageCounts>& usage,
                               const std::optional<Explanation>& explanation);

// Counts the UTF-8 characters in the tokens' bytes, which is the unit of first_offset.
size_t CharactersOf(const Tokenizer& tokenizer, const std::vector<ScoredToken>& tokens);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_OPENAI_REPLY_H_
