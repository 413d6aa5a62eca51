// Recognizes keys and passwords that are not what their user meant. Only shells expand variables and
// remove quotes; configuration files, Docker's --env-file and Kubernetes may pass both on as text.
// Thread: any.
#ifndef KVASIR_IO_SECRET_TEXT_H_
#define KVASIR_IO_SECRET_TEXT_H_

#include <string_view>

#include "base/status.h"

namespace kvasir {

// Whether the whole text is a reference to a variable: $NAME, ${NAME}, $(NAME), %NAME% or {{ name }}.
bool IsOnlyVariable(std::string_view text);

// An error if `secret` is only a variable. It begins with `source`, and never shows the secret.
Status CheckSecretIsExpanded(std::string_view source, std::string_view secret);

// Whether the text begins and ends with one kind of ASCII quote, and has no other of that kind.
bool IsInQuotes(std::string_view text);

}  // namespace kvasir

#endif  // KVASIR_IO_SECRET_TEXT_H_
