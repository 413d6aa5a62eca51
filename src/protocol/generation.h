// Generation: the tokenized prompts of one request, with all that is needed to answer them. A value.
#ifndef KVASIR_PROTOCOL_GENERATION_H_
#define KVASIR_PROTOCOL_GENERATION_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "protocol/chat_request.h"
#include "protocol/reuse_loss.h"
#include "request/adapter.h"
#include "request/prompt.h"
#include "text/chat/answer_parser.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {

struct OpenTurn;

// What a reply needs to repeat a prompt.
struct Echo {
  std::string text;  // Put in front of each choice's text.
  bool bos_added = false;
};

struct Generation {
  GenerationParameters parameters;
  AdapterChoice adapter;
  std::vector<Prompt> prompts;
  size_t pixel_bytes = 0;        // As in RenderedChat.
  std::vector<Echo> echoes;      // By prompt; may be empty.
  std::vector<bool> infills;     // Likewise: whether the answer fills in a middle.
  AnswerParser::Options answer;  // How to find thoughts and calls in the answer to a chat.
  ToolAliases aliases;
  bool is_next_turn = false;       // The chat has an earlier answer.
  bool fills_context = false;      // The context ends a long answer, and not "max_tokens".
  std::string log_text;            // The prompts, if they are logged.
  ChatComparison comparison;       // With the most similar earlier chat.
  std::shared_ptr<OpenTurn> turn;  // Null unless the next turn is to be read ahead.

  // What replies say about their origin.
  std::string model_name;
  std::string fingerprint;
  Sources sources;
  int64_t created = 0;                   // Unix time.
  uint64_t random = 0;                   // The source of all ids in the reply.
  const Tokenizer* tokenizer = nullptr;  // Names the tokens of log-probabilities.
};

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_GENERATION_H_
