#include "base/json.h"

#include <nlohmann/json.hpp>

#include "base/json_escapes.h"

namespace kvasir {

Json ReadJson(std::string_view text) {
  std::string storage;
  return Json::parse(RepairSurrogates(text, &storage), nullptr, /*allow_exceptions=*/false);
}

SortedJson ReadSortedJson(std::string_view text) {
  std::string storage;
  return SortedJson::parse(RepairSurrogates(text, &storage), nullptr, /*allow_exceptions=*/false);
}

std::string DumpJson(const Json& json, int indent) {
  return json.dump(indent, ' ', /*ensure_ascii=*/false, Json::error_handler_t::replace);
}

std::string DumpSortedJson(const SortedJson& json) {
  return json.dump(-1, ' ', /*ensure_ascii=*/false, Json::error_handler_t::replace);
}

}  // namespace kvasir
