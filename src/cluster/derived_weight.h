// The weight of a storage node without --weight, which follows from its capacity. Thread: any.
#ifndef KVASIR_CLUSTER_DERIVED_WEIGHT_H_
#define KVASIR_CLUSTER_DERIVED_WEIGHT_H_

#include <cstdint>
#include <string>

#include "base/status.h"

namespace kvasir {

// The capacity in MiB, rounded to eight steps for each doubling, so that like machines weigh the same.
uint32_t DerivedWeight(uint64_t capacity_bytes);

// A disk's default quota follows the free space, but a restart must move no blocks. So the weight comes
// from the quota at the first start, which DIRECTORY/first-quota has in bytes. 0: it is not there.
uint64_t ReadFirstQuota(const std::string& directory);
Status SaveFirstQuota(const std::string& directory, uint64_t bytes);

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_DERIVED_WEIGHT_H_
