#include "protocol/sources.h"

#include <nlohmann/json.hpp>

namespace kvasir {

Json SourceJson(const Source& source) {
  Json json = {{"document", source.document}};
  if (source.page != 0) json["page"] = source.page;
  if (!source.text.empty()) json["text"] = source.text;
  return json;
}

std::string SourcesMember(const Sources& sources) {
  if (!sources.has_value()) return "";
  Json list = Json::array();
  for (const Source& source : *sources) list.push_back(SourceJson(source));
  return R"(,"sources":)" + DumpJson(list);
}

Sources WithoutTexts(Sources sources) {
  if (!sources.has_value()) return sources;
  for (Source& source : *sources) source.text.clear();
  return sources;
}

}  // namespace kvasir
