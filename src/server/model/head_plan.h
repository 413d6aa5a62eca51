// HeadPlan: a draft head that was found and fits its model, before any weights are read.
#ifndef KVASIR_SERVER_MODEL_HEAD_PLAN_H_
#define KVASIR_SERVER_MODEL_HEAD_PLAN_H_

#include <cstdint>
#include <memory>

#include "base/status.h"
#include "engine/loading/loaded_model.h"
#include "hub/model_source.h"
#include "model/draft/head_file.h"

namespace kvasir {

struct HeadPlan {
  std::unique_ptr<ModelSource> own_source;  // Null: the head is in the model's file.
  const ModelSource* source = nullptr;
  std::shared_ptr<const DraftHeadFile> file;  // Null: there is no head.

  // The head in `draft`, or without that the model's own, which may lie beside it. `path` and `model`
  // are the model's. A model that cannot be read has no head; loading it says what is wrong.
  static StatusOr<HeadPlan> Find(const ModelPath& path, const ModelSource& model,
                                 std::unique_ptr<ModelSource> draft, uint32_t context_tokens);
  // REQUIRES: `model` was loaded with `file` in its options.
  Status Load(LoadedModel& model) const;
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_HEAD_PLAN_H_
