#include "gateway/command_queue.h"

#include <cstring>

namespace kvasir {

// A command is packed as: whether it has a value, its word count, and each word after its length.
void CommandQueue::Push(const Words& words, NodeValues::Sealed value) {
  const auto put = [this](size_t number) {
    loose_.append(reinterpret_cast<const char*>(&number), sizeof(number));
  };
  put(value != nullptr ? 1 : 0);
  put(words.size());
  for (const std::string& word : words) {
    put(word.size());
    loose_ += word;
  }
  if (value != nullptr) Hold(std::move(value), &values_);
  ++size_;
}

void CommandQueue::FillChunk(NodeValues::Sealed chunk) {
  std::memcpy(NodeValues::ValueIn(chunk).data(), loose_.data(), loose_.size());
  loose_.clear();
  Hold(std::move(chunk), &chunks_);
}

void CommandQueue::Hold(NodeValues::Sealed sealed, std::deque<NodeValues::Sealed>* blocks) {
  held_bytes_ += BlockBuffers::WholePages(sealed->bytes().size());
  blocks->push_back(std::move(sealed));
}

NodeValues::Sealed CommandQueue::Release(std::deque<NodeValues::Sealed>* blocks) {
  NodeValues::Sealed sealed = std::move(blocks->front());
  blocks->pop_front();
  held_bytes_ -= BlockBuffers::WholePages(sealed->bytes().size());
  return sealed;
}

void CommandQueue::Pop(Words* words, NodeValues::Sealed* value) {
  const std::span<const std::byte> packed =
      chunks_.empty() ? std::as_bytes(std::span(loose_)) : NodeValues::ValueIn(chunks_.front());
  const auto take = [&](void* to, size_t bytes) {
    std::memcpy(to, packed.subspan(popped_bytes_, bytes).data(), bytes);
    popped_bytes_ += bytes;
  };
  const auto take_number = [&take] {
    size_t number = 0;
    take(&number, sizeof(number));
    return number;
  };
  *value = take_number() == 1 ? Release(&values_) : nullptr;
  *words = Words(take_number());
  for (std::string& word : *words) {
    word.resize(take_number());
    take(word.data(), word.size());
  }
  --size_;
  if (chunks_.empty() || popped_bytes_ < packed.size()) return;
  Release(&chunks_);
  popped_bytes_ = 0;
}

}  // namespace kvasir
