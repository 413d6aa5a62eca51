// The files of a model whose n-gram table stays on the disk (model/disk_table.h).
#ifndef KVASIR_SERVER_MODEL_TABLE_FILES_H_
#define KVASIR_SERVER_MODEL_TABLE_FILES_H_

#include <functional>
#include <string>

#include "base/status.h"
#include "hub/model_source.h"
#include "model/weights.h"

namespace kvasir {

// Lets each step call `on_overwritten`, which must not return, once a file has been written to. If
// the table is large, keeps the model's digest at `digest_path`, so that only the first start reads
// the whole table. Does nothing for other models.
// REQUIRES: `source` has set up `loading`, and outlives the weights.
void UseTableFiles(const ModelSource& source, const std::string& digest_path,
                   const std::function<void(const Status&)>& on_overwritten,
                   WeightsLoadOptions& loading);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_TABLE_FILES_H_
