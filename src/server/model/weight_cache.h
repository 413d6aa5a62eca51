// Decides whether weights come from a repacked file (hub/weight_file.h), and tells the user.
#ifndef KVASIR_SERVER_MODEL_WEIGHT_CACHE_H_
#define KVASIR_SERVER_MODEL_WEIGHT_CACHE_H_

#include "hub/model_source.h"
#include "model/weights.h"
#include "server/model/model_flags.h"

namespace kvasir {

// Whether the user has given --cache-weights DIR.
bool NamesWeightFolder(const ModelFlags& flags);

// Sets loading.repacked. With `maps_experts`, with --cache-weights DIR, and by default for the copies that
// Kvasir has quantized, it uses a file, and writes it if needed.
// It refuses weights that cannot fit. Damage that is found later ends the process.
// REQUIRES: the rest of `loading` is set up; `source` and `flags` outlive it.
void UseWeightFile(const ModelSource& source, const ModelFlags& flags, bool maps_experts,
                   WeightsLoadOptions& loading);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_WEIGHT_CACHE_H_
