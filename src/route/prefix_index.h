// PrefixIndex: one prefix tree of text for all engines: which engine has read which chunks, and when.
//
// The tree has no edges, because the name of a chunk (route/prompt.h) stands for all text before it
// too. For each engine that read a chunk, the index notes the engine's age at that time. The age of
// an engine is how much text it has computed so far. An engine whose cache is full has
// evicted the text that it read at the lowest ages. The caller says up to which age (`oldest`).
//
// A chunk is hot if requests use it at the same time. The turns of one conversation never do.
// It is finished once a request with it has an answer. Until then, its KV may not exist anywhere.
//
// Memory is bounded: above max_chunks, the least recently used chunk is removed. A chunk is never removed
// before those that continue it. A chunk takes about 130 bytes for each engine that has read it.
// Deterministic. Thread: one at a time.
#ifndef KVASIR_ROUTE_PREFIX_INDEX_H_
#define KVASIR_ROUTE_PREFIX_INDEX_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <unordered_map>
#include <vector>

namespace kvasir {

class PrefixIndex {
 public:
  explicit PrefixIndex(size_t max_chunks) : max_chunks_(max_chunks) {}
  PrefixIndex(const PrefixIndex&) = delete;
  PrefixIndex& operator=(const PrefixIndex&) = delete;

  // For each engine, the number of chunks from the start that it has read at `oldest`[engine] or a
  // later age. O(chunks times engines that have them).
  std::vector<uint32_t> Find(std::span<const uint64_t> chunks,
                             std::span<const uint64_t> oldest) const;

  // The ages at which one engine read these chunks, up to the first one that it never read.
  std::vector<uint64_t> AgesOf(std::span<const uint64_t> chunks, uint32_t engine) const;

  // A copy of a hot chunk also serves the requests that follow, which are taken to be as many as have
  // shared the chunk so far. Element i is this request's share of the copies of the first i chunks.
  // REQUIRES: Find has found all these chunks.
  std::vector<double> CopyShares(std::span<const uint64_t> chunks) const;

  // Numbers of chunks from the start.
  struct Progress {
    uint32_t finished = 0;
    uint32_t saved = 0;  // Their KV is in a shared store, if there is one.
  };
  // REQUIRES: Find has found all these chunks.
  Progress ProgressOf(std::span<const uint64_t> chunks) const;
  // A request has an answer. A flex request saves only the chunks that were finished before.
  void Finish(std::span<const uint64_t> chunks, bool is_flex);

  // The engine reads all these chunks now, at that age. The request uses them until Release.
  void Note(std::span<const uint64_t> chunks, uint32_t engine, uint64_t age);
  void Release(std::span<const uint64_t> chunks);
  // Takes back a Note at `age`, because the engine has refused the request. `ages` is what AgesOf
  // returned before that Note.
  void Revert(std::span<const uint64_t> chunks, uint32_t engine, uint64_t age,
              std::span<const uint64_t> ages);
  // The engine has read these chunks at `age` or later, even if another request was reverted.
  void Confirm(std::span<const uint64_t> chunks, uint32_t engine, uint64_t age);

  size_t size() const { return chunks_.size(); }

 private:
  struct Reader {
    uint32_t engine = 0;
    uint64_t age = 0;
  };
  struct Chunk {
    std::vector<Reader> readers;
    uint64_t name = 0;
    uint32_t users = 0;    // Requests in flight.
    uint32_t sharers = 0;  // Requests that found it in use. One that does not halves this.
    bool is_finished = false;
    bool is_saved = false;
    Chunk* newer = nullptr;  // The list of all chunks by last use.
    Chunk* older = nullptr;
  };
  void Unlink(Chunk* chunk);
  void MakeNewest(Chunk* chunk);

  const size_t max_chunks_;
  std::unordered_map<uint64_t, Chunk> chunks_;  // By name.
  Chunk* newest_ = nullptr;
  Chunk* oldest_ = nullptr;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_PREFIX_INDEX_H_
