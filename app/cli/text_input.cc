#include "cli/text_input.h"

#include "cli/output.h"
#include "text/utf8.h"

namespace kvasir {

StatusOr<std::string> ReadModelText(const std::string& path) {
  KV_ASSIGN_OR_RETURN(std::string text, ReadText(path, LineEnds::kKeep));
  if (const Status valid = ValidateUtf8(text); !valid.ok()) {
    return InvalidArgument("{}: {}; save it as UTF-8", InputName(path), MessageOf(valid));
  }
  if (text.find('\r') != std::string::npos) {
    LogLine(InputName(path) + ": has line ends with CR, which the model reads as part of the text");
  }
  return text;
}

}  // namespace kvasir
