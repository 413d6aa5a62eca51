// A model's card: what clients are told about it without its weights, as a JSON object for
// door/model_list.h and door/ollama_routes.h. Thread: any.
#ifndef KVASIR_SERVER_MODEL_CARD_H_
#define KVASIR_SERVER_MODEL_CARD_H_

#include <optional>
#include <string>

#include "hub/model_source.h"
#include "server/server_config.h"
#include "text/chat/chat_template.h"

namespace kvasir {

// Reads no weights.
// `recommended` takes the place of the file's sampling.
std::string CardOf(const ModelSource& source, const std::optional<ChatTemplate>& chat_template,
                   const ChatTemplate* spare_template, const ServerConfig& config,
                   const SamplingOptions* recommended = nullptr);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_CARD_H_
