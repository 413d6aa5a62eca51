// Looks at a model before its weights are downloaded or quantized, by means of a ModelOutline.
// Thread: any.
#ifndef KVASIR_SERVER_MODEL_MODEL_HEADERS_H_
#define KVASIR_SERVER_MODEL_MODEL_HEADERS_H_

#include <memory>
#include <string>

#include "base/status.h"
#include "hub/model_outline.h"
#include "server/model/model_path.h"

namespace kvasir {

// Refuses a model that cannot be loaded. If its headers cannot be had, FetchModel will say why.
Status CheckBeforeFetching(const std::string& typed, const std::string& models_dir,
                           WithoutType without_type);

struct OutlinedModel {
  std::unique_ptr<ModelOutline>
      outline;  // Has the files that are not on this machine. May be null.
  ModelPath model;
};
// The model as FetchModel would give it, for `kvasir inspect`. Downloads only settings and headers,
// also if it fails. The exception is an adapter, which must be merged with its base.
StatusOr<OutlinedModel> FetchHeaders(const std::string& argument, const std::string& models_dir,
                                     WithoutType without_type, Companions with);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_MODEL_HEADERS_H_
