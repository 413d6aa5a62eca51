// Logs what a user should know about the types of a loaded model's weights and KV.
#ifndef KVASIR_SERVER_MODEL_TYPE_ADVICE_H_
#define KVASIR_SERVER_MODEL_TYPE_ADVICE_H_

#include "server/model/open_model.h"

namespace kvasir {

// `kv_types` are those that were asked for. REQUIRES: `opened` has a decoder.
void AdviseOnTypes(const ModelFlags& flags, const ModelSource& source, const OpenedModel& opened,
                   bool has_encoder_layers, KvTypes kv_types);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_TYPE_ADVICE_H_
