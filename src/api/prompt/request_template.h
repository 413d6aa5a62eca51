// The template for one request. It is the model's, unless the request brings a Go template, or needs
// something that only the model's spare one has (ServedModel::spare_template).
// Thread: any.
#ifndef KVASIR_API_PROMPT_REQUEST_TEMPLATE_H_
#define KVASIR_API_PROMPT_REQUEST_TEMPLATE_H_

#include <memory>
#include <optional>

#include "api/served_model.h"
#include "protocol/chat_request.h"
#include "protocol/error.h"
#include "protocol/openai/schema.h"
#include "text/go_template/parser.h"

namespace kvasir {

// Sets input->own_template if needed. 400 if the request's template is wrong, the model has none, or no
// template knows the role of a message.
std::optional<ApiError> ChooseChatTemplate(const ServedModel& model, ChatPromptInput* input);

// Sets `out` to the Go template that places the suffix, or leaves it null if the model's own tokens for
// infill do. It may point into `model`. 400 if the request's template is wrong.
std::optional<ApiError> ChooseInfillTemplate(const ServedModel& model,
                                             const CompletionRequest& request,
                                             std::shared_ptr<const go::Template>* out);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_REQUEST_TEMPLATE_H_
