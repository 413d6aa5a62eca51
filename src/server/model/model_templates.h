// Chooses the chat template of a model, for the server and for the terminal.
//
// The operator's --chat-template comes first, and an adapter's template second. A model from Ollama then
// gets its Go template if its file has no Jinja template, or if the Go template is the user's own
// (text/chat/template_choice.h). Thread: any.
#ifndef KVASIR_SERVER_MODEL_MODEL_TEMPLATES_H_
#define KVASIR_SERVER_MODEL_MODEL_TEMPLATES_H_

#include <optional>
#include <string>

#include "base/status.h"
#include "engine/loading/text_model.h"
#include "gguf/file.h"
#include "hub/model_source.h"
#include "text/chat/chat_template.h"

namespace kvasir {

struct ModelTemplates {
  std::optional<ChatTemplate> chat;
  Status problem;  // Why `chat` is missing although the model has a Jinja template.
  // A Go template for what `chat` cannot do: images, other roles, a suffix, or /api/generate without `chat`.
  std::optional<ChatTemplate> spare;
  jinja::Value examples;  // The messages of the Modelfile, or undefined.
  std::string choice;     // For a model from Ollama: which template applies, and why.
};

// `own_source` is the text of --chat-template, or empty. Fails if a Go template applies, or might, and
// cannot be rendered. The error names the construct.
StatusOr<ModelTemplates> LoadTemplates(const TextModel& text, const ModelPreset& preset,
                                       const std::string& own_source);
// The same without building a tokenizer. The templates only tell what they can do.
StatusOr<ModelTemplates> PreviewTemplates(const GgufFile& file, const ModelPreset& preset,
                                          const std::string& own_source);
// Their error for a model from Ollama. OK for other models, and for files that cannot be opened.
Status CheckTemplates(const ModelPath& model, const std::string& own_source);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_MODEL_TEMPLATES_H_
