#include "protocol/text_options.h"

#include "base/strings.h"
#include "protocol/chat_request.h"

namespace kvasir {
namespace {

// Empty if the field is absent.
std::string ReadLowercase(RequestFields& fields, const char* name) {
  std::string word;
  fields.ReadString(name, kMaxNameBytes, &word);
  return LowerCase(word);
}

// A word names the end that is lost.
void ReadTruncate(RequestFields& fields, TextOptions* out) {
  if (!fields.IsString("truncate")) {
    if (bool cuts = false; fields.ReadBool("truncate", &cuts)) out->cuts = cuts;
    return;
  }
  const std::string word = ReadLowercase(fields, "truncate");
  if (word == "none") {
    out->cuts = false;
  } else if (word == "start" || word == "end" || word == "left" || word == "right") {
    out->cuts = true;
    out->cuts_left = word == "start" || word == "left";
  } else if (!word.empty()) {
    fields.Fail(BadField(
        "truncate", R"('truncate' is '{}', must be true, false, "NONE", "START" or "END")", word));
  }
}

}  // namespace

void ReadTextOptions(RequestFields& fields, TextOptions* out) {
  if (bool parses = false; fields.ReadBool("parse_special", &parses)) out->parse_special = parses;
  fields.ReadString("prompt_name", kMaxNameBytes, &out->prompt_name);
  ReadTruncate(fields, out);
  for (const char* name : {"truncation_direction", "truncation_side"}) {
    const std::string side = ReadLowercase(fields, name);
    if (side == "left" || side == "right") {
      out->cuts_left = side == "left";
    } else if (!side.empty()) {
      fields.Fail(BadField(name, R"('{}' is '{}', must be "left" or "right")", name, side));
    }
  }
}

}  // namespace kvasir
