// CommandQueue: a client's commands between MULTI and EXEC.
//
// Their words are packed, and the owner moves them into chunks of the memory for values in transit.
// So many small commands obey the same bound as a few large values.
// Thread: one.
#ifndef KVASIR_GATEWAY_COMMAND_QUEUE_H_
#define KVASIR_GATEWAY_COMMAND_QUEUE_H_

#include <deque>

#include "gateway/node_values.h"

namespace kvasir {

class CommandQueue {
 public:
  using Words = std::vector<std::string>;

  void Push(const Words& words, NodeValues::Sealed value);  // `value` may be nullptr.
  size_t loose_bytes() const { return loose_.size(); }      // Words that are in no chunk yet.
  void FillChunk(NodeValues::Sealed chunk);                 // REQUIRES: it has loose_bytes().
  // REQUIRES: size() > 0, and no Push follows.
  void Pop(Words* words, NodeValues::Sealed* value);

  size_t size() const { return size_; }
  size_t held_bytes() const { return held_bytes_; }  // Its values and chunks.

 private:
  void Hold(NodeValues::Sealed sealed, std::deque<NodeValues::Sealed>* blocks);
  NodeValues::Sealed Release(std::deque<NodeValues::Sealed>* blocks);

  std::deque<NodeValues::Sealed> values_, chunks_;
  std::string loose_;
  size_t size_ = 0, held_bytes_ = 0;
  size_t popped_bytes_ = 0;  // In the first chunk, or else in `loose_`.
};

}  // namespace kvasir

#endif  // KVASIR_GATEWAY_COMMAND_QUEUE_H_
