// For tests: the digest of a model in one call.
#ifndef KVASIR_MODEL_TESTING_WHOLE_DIGEST_H_
#define KVASIR_MODEL_TESTING_WHOLE_DIGEST_H_

#include <atomic>
#include <cstdint>
#include <thread>
#include <vector>

#include "base/check.h"
#include "gguf/file.h"
#include "model/config/model_digest.h"

namespace kvasir {

// Computes the whole digest, on `thread_count` threads of its own. About 1.5 GB/s a thread with SHA
// instructions. REQUIRES: thread_count >= 1.
inline Digest ModelDigest(const GgufFile& file, int thread_count = 1) {
  KV_CHECK_GE(thread_count, 1);
  ModelDigester digester(file);
  std::atomic<uint32_t> next{0};
  const auto work = [&] {
    for (uint32_t i = next++; i < digester.leaf_count(); i = next++) digester.HashLeaf(i);
  };
  std::vector<std::thread> threads;
  for (int i = 1; i < thread_count; ++i) threads.emplace_back(work);
  work();
  for (std::thread& thread : threads) thread.join();
  return digester.Root();
}

}  // namespace kvasir

#endif  // KVASIR_MODEL_TESTING_WHOLE_DIGEST_H_
