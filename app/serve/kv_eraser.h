// Erases the saved KV of a parent's sleeping model, without loading it. It runs in a child process.
#ifndef KVASIR_APP_SERVE_KV_ERASER_H_
#define KVASIR_APP_SERVE_KV_ERASER_H_

#include <string>
#include <vector>

#include "cli/model_flags.h"
#include "cli/store_flags.h"

namespace kvasir {

// Tells the parent each store that has not confirmed it. Blocks are named after the weights' digest, so
// the first call reads the model's files. The parent keeps the result, in the place of kPinsFile.
Status EraseSavedKv(ModelFlags& flags, StoreFlags& stores, const std::vector<std::string>& salts);

}  // namespace kvasir

#endif  // KVASIR_APP_SERVE_KV_ERASER_H_
