#include "route/engine_address.h"

#include <algorithm>

#include "io/secret_text.h"

namespace kvasir {

StatusOr<EngineAddress> ParseEngineAddress(std::string_view text) {
  constexpr std::string_view kBlanks = " \t";
  const auto is_visible = [](std::string_view word) {
    return std::all_of(word.begin(), word.end(), [](char c) { return c > ' ' && c <= '~'; });
  };
  text = text.substr(0, text.find_last_not_of(kBlanks) + 1);
  const size_t end = std::min(text.find_first_of(kBlanks), text.size());
  const std::string_view address = text.substr(0, end);
  EngineAddress engine;
  engine.key = text.substr(std::min(text.find_first_not_of(kBlanks, end), text.size()));
  // These messages must not quote the text, because the key may be in the wrong place.
  if (!is_visible(address)) {
    return InvalidArgument("the address may only have visible ASCII characters");
  }
  if (engine.key.find("://") != std::string::npos) {
    return InvalidArgument("the address must come first, and then the key");
  }
  if (!ParseHttpUrl(address).ok() && address.find_first_of(",;\"'") != std::string_view::npos) {
    return InvalidArgument(
        "write the address without quotes, commas and semicolons, and a blank before the key");
  }
  KV_ASSIGN_OR_RETURN(engine.url, ParseHttpUrl(address));
  KV_RETURN_IF_ERROR(CheckSecretIsExpanded("the key behind the address", engine.key));
  if (!is_visible(engine.key)) {
    return InvalidArgument(
        "{}: the key behind the address may only have visible ASCII characters, and no spaces",
        engine.url.WithoutQuery());
  }
  if (address.find_first_of("?\"\\") != std::string_view::npos) {
    return InvalidArgument("{}: the address of a server must not contain ?, \" or \\",
                           engine.url.WithoutQuery());
  }
  // http://host:port and http://host:port/v1 name the same server.
  for (std::string* part : {&engine.url.path, &engine.url.text}) {
    while (part->ends_with('/')) part->pop_back();
    if (part->ends_with("/v1")) part->resize(part->size() - 3);
  }
  return engine;
}

}  // namespace kvasir
