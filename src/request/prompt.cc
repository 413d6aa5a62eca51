#include "request/prompt.h"

#include <algorithm>
#include <utility>

namespace kvasir {

BlockHash NameOfUnit(std::span<const std::byte, 32> encoder, const UnitShape& shape,
                     std::span<const uint8_t> pixels) {
  std::vector<std::byte> fields(encoder.begin(), encoder.end());
  for (const uint32_t number :
       {shape.width, shape.height, shape.lines, shape.columns, shape.rows()}) {
    for (int shift = 0; shift < 32; shift += 8) {
      fields.push_back(static_cast<std::byte>(number >> shift & 0xFF));
    }
  }
  for (const uint8_t byte : DigestOf(std::as_bytes(pixels)).bytes)
    fields.push_back(std::byte{byte});
  return DigestOf(fields);
}

std::vector<KvMark> MarksOf(const Prompt& prompt) {
  std::vector<KvMark> marks;
  marks.reserve(prompt.images.size());
  for (const PromptImage& image : prompt.images) marks.push_back({image.offset, image.name});
  if (!prompt.adapter.has_value()) return marks;
  // The rows of an image may see its later rows, so an adapter that begins inside changes all of it.
  uint32_t offset = prompt.adapter->start;
  for (const PromptImage& image : prompt.images) {
    if (image.offset < offset && offset < image.end()) offset = image.offset;
  }
  marks.insert(std::ranges::upper_bound(marks, offset, {}, &KvMark::offset),
               {offset, prompt.adapter->name, KvMark::Kind::kAdapter});
  return marks;
}

KvChain ChainOf(const BlockHash& own_root, const Prompt& prompt) {
  std::vector<KvMark> marks = MarksOf(prompt);
  if (!prompt.key_group.has_value()) return {own_root, std::move(marks)};
  // If the prompt was cut before the mark, its answer must still lie behind it.
  const auto offset = static_cast<uint32_t>(
      std::min<size_t>(prompt.key_group->shared_tokens, prompt.tokens.size()));
  marks.insert(std::ranges::lower_bound(marks, offset, {}, &KvMark::offset),
               {offset, own_root, KvMark::Kind::kMember, prompt.key_group->is_named_prompt});
  return {prompt.key_group->root, std::move(marks)};
}

}  // namespace kvasir
