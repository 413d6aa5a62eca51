// The digest of a model's tensors (model_digest.h), and a note that saves computing it again.
// Thread: any.
#ifndef KVASIR_HUB_SOURCE_DIGEST_H_
#define KVASIR_HUB_SOURCE_DIGEST_H_

#include <cstdint>
#include <optional>
#include <string>

#include "base/worker_team.h"
#include "hub/model_source.h"
#include "model/config/model_digest.h"

namespace kvasir {

// Reads all tensors, with little memory.
Digest HashSource(const ModelSource& source, WorkerTeam& team);

// A digest, bound to the versions of the model's files. These include ctime, because a write can
// hide in every other field. So after chmod or chown, only HashSource can confirm the digest.
struct CachedDigest {
  Digest digest = {};
  uint64_t checksum = 0;

  static CachedDigest For(const ModelSource& source, const Digest& digest);
  bool HoldsFor(const ModelSource& source) const {
    return checksum == For(source, digest).checksum;
  }

  // nullopt if the file is missing, stale or damaged.
  static std::optional<Digest> Read(const std::string& path, const ModelSource& source);
  bool Write(const std::string& path) const;
};

}  // namespace kvasir

#endif  // KVASIR_HUB_SOURCE_DIGEST_H_
