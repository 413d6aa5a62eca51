// GenerationExchange: the life of one HTTP request that generates: from its tokenized prompts
// through the engine to the reply, whole or streamed.
//
// One HTTP request may hold several prompts; each is one GenerateRequest, and they are answered
// together or not at all: nothing of the reply is sent before the engine has taken all of them. The
// engine's events come as posts on the exchange's strand. When the client goes away its requests
// are cancelled at once.
// Owned by the wakers of its token streams until the last one ends. Thread: the exchange's strand.
#ifndef KVASIR_API_GENERATION_EXCHANGE_H_
#define KVASIR_API_GENERATION_EXCHANGE_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "api/block_reply.h"
#include "api/call.h"
#include "api/embedding_reply.h"
#include "api/openai_reply.h"
#include "api/openai_schema.h"
#include "text/chat/answer_parser.h"

namespace kvasir {

struct GenerationPrompt {
  std::vector<TokenId> tokens;
  std::string echo;  // Put in front of each choice's text.
  bool bos_added = false;
};

struct GenerationInput {
  const char* where = "";  // The field that holds the prompt, for messages.
  bool chat = false;
  GenerationParameters parameters;
  std::vector<GenerationPrompt> prompts;
  bool echo = false;
  // Chat only: how to read the answer, and how to write the reply. If `reply` is nullptr, the reply
  // is an OpenAI chat completion. REQUIRES: one choice, if `reply` is set.
  AnswerParser::Options answer;
  std::unique_ptr<BlockReply> reply;
  std::optional<EmbeddingForm> embedding;  // The reply is embeddings of the prompts.
  std::string prompt_text;                 // For the log, if prompts are logged.
};

class GenerationExchange : public std::enable_shared_from_this<GenerationExchange> {
 public:
  // Replies now if the input cannot be served, later otherwise.
  static void Start(const ApiCall& call, GenerationInput input);

 private:
  struct Choice {
    uint32_t index = 0;                  // Among all choices of the reply.
    std::string text;                    // The complete text, unless the reply is streamed.
    std::vector<ScoredToken> tokens;     // Likewise; streams: since the last chunk.
    std::vector<TokenId> token_ids;      // Likewise, if asked for.
    size_t offset = 0;                   // Characters before `tokens`.
    std::optional<AnswerParser> parser;  // Chat only.
    bool calls_tools = false;
    bool begun = false;
    FinishReason finish = FinishReason::kNone;
    TimeUs last_token_us = 0;  // 0: none yet.
  };
  struct Part {  // One prompt.
    RequestId id{};
    std::shared_ptr<TokenStream> stream;
    std::vector<ScoredToken> prompt_tokens;  // If their log-probabilities were asked for.
    std::vector<Choice> choices;
    std::vector<TokenEvent> held;        // Came before all parts were accepted.
    std::vector<double> embedding;       // Sum of the hidden states that count.
    std::vector<uint64_t> trace_blocks;  // Empty unless the log has traces.
    bool accepted = false;
    std::optional<RequestSummary> start;  // As of the first token.
    std::optional<RequestSummary> end;
  };

  GenerationExchange(const ApiCall& call, GenerationInput input);

  std::optional<ApiError> CheckLengths() const;
  GenerateRequest RequestFor(GenerationPrompt& prompt, TimeUs deadline, uint64_t seed,
                             const BlockHash& root) const;
  // The name of the empty prefix, from which the names of the prompts' blocks follow.
  BlockHash Root() const;
  void MakeParts();
  void Submit();
  void OnEvents(size_t part_index);
  void OpenReply();
  void TakeEvent(Part& part, TokenEvent& event);
  void TakeToken(Part& part, Choice& choice, TokenEvent& event);
  void BeginChoice(const Part& part, size_t part_index, Choice& choice);
  void TakeText(Choice& choice, std::string text);
  void Emit(Choice& choice, ChoicePiece piece);
  void EmitEnd(Choice& choice);
  void CancelAll();
  void Fail(const ApiError& error);
  void Complete();
  void FinishReply(const RequestSummary& total);
  void FinishBlocks(const UsageCounts& usage);
  void RecordEnd(int status, const RequestSummary& total, const std::string& error);
  void LogTrace() const;
  RequestSummary Total() const;
  Explanation Explain(const RequestSummary& total) const;

  const ApiCall call_;
  GenerationInput input_;
  ReplyStyle style_;
  UsageCounts so_far_;
  bool explain_ = false;
  std::optional<BlockHash> last_block_;  // From submitting the first prompt.
  bool scores_prompt_ = false;
  bool keep_generated_ = true;  // False for max_tokens 0: one token is computed and dropped.
  std::vector<Part> parts_;
  std::optional<std::string> stop_;  // The stop string that ended the only choice.
  std::string outbox_;               // SSE text of this turn.
  bool open_ = false;                // All parts are accepted.
  bool over_ = false;                // The reply is complete or has failed.
};

}  // namespace kvasir

#endif  // KVASIR_API_GENERATION_EXCHANGE_H_
