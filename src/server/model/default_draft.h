// The default draft: one small model that drafts for every large chat model without an MTP head.
//
// It is the copy that `kvasir pull` has made, or else a file that Kvasir has fetched unasked. That file
// lies in a hidden folder among the models, so that it is never offered as a model.
// The model works without a draft, so no problem here is an error. Thread: any.
#ifndef KVASIR_SERVER_MODEL_DEFAULT_DRAFT_H_
#define KVASIR_SERVER_MODEL_DEFAULT_DRAFT_H_

#include <memory>
#include <optional>
#include <string>

#include "base/status.h"
#include "catalog/catalog.h"
#include "hub/model_source.h"
#include "model/device_profile.h"

namespace kvasir {

inline constexpr const char* kDefaultDraft = "HuggingFaceTB/SmolLM2-135M-Instruct";

// Whether it is a chat model that is large enough to gain on `device`. Its MTP head is not considered.
bool GainsFromDefaultDraft(const ModelPath& path, const ModelSource& model,
                           const DeviceProfile& device);

// Does not use the network. The error says how to get the draft.
StatusOr<std::unique_ptr<ModelSource>> OpenDefaultDraft(const std::string& models_dir);

// The hidden folder as an entry for `kvasir list` and `kvasir rm`; nullopt if it is empty.
std::optional<LocalModel> ListedDefaultDraft(const std::string& models_dir);

// Fetches the draft if `model` has just come from the hub and would use it. A hub that is much slower
// than it was for the model is given up within seconds. Only Ctrl-C is an error.
Status FetchDefaultDraft(const ModelPath& model, const std::string& models_dir,
                         const DeviceProfile& device, bool quiet);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_DEFAULT_DRAFT_H_
