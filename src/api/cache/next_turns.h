// NextTurns: predicts the next prompts of chats that were answered, and gives them to the engine,
// which reads them ahead (engine/ahead/read_ahead.h).
//
// Rendering and tokenizing a long chat takes time, so a thread of low priority does it.
// Thread: any.
#ifndef KVASIR_API_CACHE_NEXT_TURNS_H_
#define KVASIR_API_CACHE_NEXT_TURNS_H_

#include <atomic>
#include <cstddef>
#include <ctime>
#include <deque>
#include <memory>
#include <optional>
#include <string>
#include <thread>

#include "api/call.h"
#include "base/mutex.h"
#include "protocol/generation.h"
#include "request/request.h"

namespace kvasir {

// What a prediction needs of a chat. It is kept while the answer is written.
struct OpenTurn {
  std::shared_ptr<const ServedModel> model;
  ChatPromptInput input;
  std::tm now{};
  AnswerParser::Options parser;
  std::string text;  // The prompt's, and then the answer's.
  size_t answer_at = 0;
  PromptPlaces places;
  std::optional<PromptKeyGroup> key_group;
  AdapterChoice adapter;
  size_t input_bytes = 0;
  Prediction prediction;  // Without its prompt.

  size_t bytes() const { return input_bytes + text.size(); }
};

// Null if the server does not read ahead, or if no next turn of this request can be predicted.
std::shared_ptr<OpenTurn> BeginTurn(const ApiCall& call, const Generation& generation,
                                    ChatPromptInput input, std::string_view prompt_text);

class NextTurns {
 public:
  // The engine of the turns' models must outlive it.
  NextTurns();
  ~NextTurns();

  // The turn has its whole answer. False if a turn is dropped: this one if it is too large, or the
  // oldest if too many wait.
  bool Add(std::shared_ptr<OpenTurn> turn) KV_EXCLUDES(mutex_);

 private:
  void Run();
  // Waits for the oldest turn. Null at the end.
  std::shared_ptr<OpenTurn> Take() KV_EXCLUDES(mutex_);
  void Predict(OpenTurn& turn) const;

  Mutex mutex_;
  CondVar changed_;
  std::deque<std::shared_ptr<OpenTurn>> turns_ KV_GUARDED_BY(mutex_);
  std::atomic<bool> ended_{false};  // Set under the lock.
  std::thread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_API_CACHE_NEXT_TURNS_H_
