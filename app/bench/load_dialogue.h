// LoadDialogue: makes the requests of one planned conversation, with the server's own answers in
// its history. Thread: one at a time.
#ifndef KVASIR_APP_BENCH_LOAD_DIALOGUE_H_
#define KVASIR_APP_BENCH_LOAD_DIALOGUE_H_

#include <cstddef>
#include <string>

#include "bench/load_plan.h"
#include "bench/load_request.h"

namespace kvasir {

class LoadDialogue {
 public:
  explicit LoadDialogue(const Conversation& conversation);  // It must outlive the dialogue.

  // For each turn in order, first its request, then the text that the server has answered.
  LoadRequest RequestFor(const LoadTurn& turn);
  void AddAnswer(const LoadTurn& turn, std::string answer);

 private:
  const Conversation& conversation_;
  LoadRequest history_;
  std::string summary_;  // Stands for the history before it.
  size_t question_ = 0;  // The index of the user's last message.
};

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_LOAD_DIALOGUE_H_
