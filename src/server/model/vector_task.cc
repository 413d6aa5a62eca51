#include "server/model/vector_task.h"

#include <string>

#include "base/ids.h"
#include "gguf/vector_keys.h"
#include "model/encoder/text_settings.h"

namespace kvasir {

std::string_view VectorTaskOf(const GgufFile& file) {
  const std::string family(file.FindString("general.architecture").value_or(""));
  const uint64_t pooling = file.FindUint(family + std::string(kPoolingTypeKey)).value_or(0);
  if (pooling == Index(PoolingType::kRank)) return "rerank";
  const bool pools = pooling > 0 || file.FindString(kOwnPoolingKey).has_value();
  return pools || file.FindBool(kHeadlessKey) == true ? "embed" : "";
}

bool IsMadeForVectors(const GgufFile& file) {
  return IsTextEncoder(file) || !VectorTaskOf(file).empty();
}

}  // namespace kvasir
