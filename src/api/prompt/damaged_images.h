// Clients send their history again with every request, so a damaged image in it would end the
// conversation. Only the OpenQuestion is refused for one. Thread: that of the reader.
#ifndef KVASIR_API_PROMPT_DAMAGED_IMAGES_H_
#define KVASIR_API_PROMPT_DAMAGED_IMAGES_H_

#include "base/status.h"
#include "engine/images/image_reader.h"
#include "protocol/chat_request.h"

namespace kvasir {

// Puts a note in the place of each other damaged image in `messages`, and names it in the adjustments
// of `input`. `decodes` and the errors are as in ImageReader::FindDamage; kCancelled: the chat's `stop`.
Status ReplaceDamagedImages(ImageReader& reader, bool decodes, ChatPromptInput* input,
                            jinja::Value* messages);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_DAMAGED_IMAGES_H_
