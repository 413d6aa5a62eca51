#include "route/prefix_index.h"

#include <algorithm>

namespace kvasir {

std::vector<uint32_t> PrefixIndex::Find(std::span<const uint64_t> chunks,
                                        std::span<const uint64_t> oldest) const {
  std::vector<uint32_t> depths(oldest.size());
  for (uint32_t i = 0; i < chunks.size(); ++i) {
    const auto found = chunks_.find(chunks[i]);
    if (found == chunks_.end()) break;
    bool continued = false;
    for (const Reader& reader : found->second.readers) {
      if (depths[reader.engine] != i || reader.age < oldest[reader.engine]) continue;
      depths[reader.engine] = i + 1;
      continued = true;
    }
    if (!continued) break;
  }
  return depths;
}

std::vector<uint64_t> PrefixIndex::AgesOf(std::span<const uint64_t> chunks, uint32_t engine) const {
  std::vector<uint64_t> ages;
  for (const uint64_t name : chunks) {
    const auto found = chunks_.find(name);
    if (found == chunks_.end()) break;
    const std::vector<Reader>& readers = found->second.readers;
    const auto reader = std::find_if(readers.begin(), readers.end(),
                                     [engine](const Reader& r) { return r.engine == engine; });
    if (reader == readers.end()) break;
    ages.push_back(reader->age);
  }
  return ages;
}

std::vector<double> PrefixIndex::CopyShares(std::span<const uint64_t> chunks) const {
  std::vector<double> shares = {0};
  shares.reserve(chunks.size() + 1);
  for (const uint64_t name : chunks) {
    const Chunk& chunk = chunks_.at(name);
    shares.push_back(shares.back() + 1 / (chunk.users > 0 ? 2.0 + chunk.sharers : 1.0));
  }
  return shares;
}

PrefixIndex::Progress PrefixIndex::ProgressOf(std::span<const uint64_t> chunks) const {
  const auto count = [&](bool Chunk::*flag) {
    const auto has_flag = [&](uint64_t name) { return chunks_.at(name).*flag; };
    return static_cast<uint32_t>(std::ranges::partition_point(chunks, has_flag) - chunks.begin());
  };
  return {count(&Chunk::is_finished), count(&Chunk::is_saved)};
}

void PrefixIndex::Finish(std::span<const uint64_t> chunks, bool is_flex) {
  for (const uint64_t name : chunks) {
    const auto found = chunks_.find(name);
    if (found == chunks_.end()) return;
    Chunk& chunk = found->second;
    chunk.is_saved = chunk.is_finished || !is_flex;
    chunk.is_finished = true;
  }
}

void PrefixIndex::Note(std::span<const uint64_t> chunks, uint32_t engine, uint64_t age) {
  // From the last to the first, so that a chunk is always newer than those that continue it.
  for (size_t i = std::min(chunks.size(), max_chunks_); i-- > 0;) {
    const auto [found, is_new] = chunks_.try_emplace(chunks[i]);
    Chunk* const chunk = &found->second;
    if (is_new) {
      chunk->name = chunks[i];
    } else {
      Unlink(chunk);
    }
    MakeNewest(chunk);
    chunk->sharers = chunk->users++ > 0 ? chunk->sharers + 1 : chunk->sharers / 2;
    const auto reader = std::find_if(chunk->readers.begin(), chunk->readers.end(),
                                     [engine](const Reader& r) { return r.engine == engine; });
    if (reader == chunk->readers.end()) {
      chunk->readers.push_back({engine, age});
    } else {
      reader->age = age;
    }
  }
  while (chunks_.size() > max_chunks_) {
    Chunk* const forgotten = oldest_;
    Unlink(forgotten);
    chunks_.erase(forgotten->name);
  }
}

void PrefixIndex::Release(std::span<const uint64_t> chunks) {
  for (const uint64_t name : chunks) {
    const auto found = chunks_.find(name);
    if (found == chunks_.end()) return;
    // The chunk may have been forgotten and noted again meanwhile.
    if (found->second.users > 0) --found->second.users;
  }
}

void PrefixIndex::Revert(std::span<const uint64_t> chunks, uint32_t engine, uint64_t age,
                         std::span<const uint64_t> ages) {
  for (size_t i = 0; i < chunks.size(); ++i) {
    const auto found = chunks_.find(chunks[i]);
    if (found == chunks_.end()) return;
    std::vector<Reader>& readers = found->second.readers;
    const auto reader = std::ranges::find(readers, engine, &Reader::engine);
    if (reader == readers.end()) continue;
    if (i >= ages.size()) {
      // A later request with this chunk may be refused too. If not, its answer confirms the chunk.
      readers.erase(reader);
    } else if (reader->age == age) {
      reader->age = ages[i];
    }
  }
}

void PrefixIndex::Confirm(std::span<const uint64_t> chunks, uint32_t engine, uint64_t age) {
  for (const uint64_t name : chunks) {
    const auto found = chunks_.find(name);
    if (found == chunks_.end()) return;
    std::vector<Reader>& readers = found->second.readers;
    const auto reader = std::ranges::find(readers, engine, &Reader::engine);
    if (reader == readers.end()) {
      readers.push_back({engine, age});
    } else {
      reader->age = std::max(reader->age, age);
    }
  }
}

void PrefixIndex::Unlink(Chunk* chunk) {
  (chunk->newer != nullptr ? chunk->newer->older : newest_) = chunk->older;
  (chunk->older != nullptr ? chunk->older->newer : oldest_) = chunk->newer;
}

void PrefixIndex::MakeNewest(Chunk* chunk) {
  chunk->newer = nullptr;
  chunk->older = newest_;
  (newest_ != nullptr ? newest_->newer : oldest_) = chunk;
  newest_ = chunk;
}

}  // namespace kvasir
