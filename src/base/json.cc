#include "base/json.h"

#include <algorithm>
#include <nlohmann/json.hpp>

#include "base/json_escapes.h"

namespace kvasir {
namespace {

struct JsonErrorFinder final : SortedJson::json_sax_t {
  bool null() override { return true; }
  bool boolean(bool) override { return true; }
  bool number_integer(number_integer_t) override { return true; }
  bool number_unsigned(number_unsigned_t) override { return true; }
  bool number_float(number_float_t, const string_t&) override { return true; }
  bool string(string_t&) override { return true; }
  bool binary(binary_t&) override { return true; }
  bool start_object(size_t) override { return true; }
  bool key(string_t&) override { return true; }
  bool end_object() override { return true; }
  bool start_array(size_t) override { return true; }
  bool end_array() override { return true; }
  bool parse_error(size_t position, const std::string&, const SortedJson::exception&) override {
    read_bytes = position;
    return false;
  }

  size_t read_bytes = 0;  // The end of the text counts as one.
};

}  // namespace

Json ReadJson(std::string_view text) {
  std::string storage;
  return Json::parse(RepairSurrogates(text, &storage), nullptr, /*allow_exceptions=*/false);
}

SortedJson ReadSortedJson(std::string_view text) {
  std::string storage;
  return SortedJson::parse(RepairSurrogates(text, &storage), nullptr, /*allow_exceptions=*/false);
}

std::optional<size_t> FindJsonError(std::string_view text) {
  std::string storage;
  JsonErrorFinder finder;
  if (SortedJson::sax_parse(RepairSurrogates(text, &storage), &finder)) return std::nullopt;
  return std::min(finder.read_bytes - 1, text.size());
}

std::string DumpJson(const Json& json, int indent) {
  return json.dump(indent, ' ', /*ensure_ascii=*/false, Json::error_handler_t::replace);
}

std::string JsonString(std::string_view text) {
  const auto is_plain = [](char c) { return c >= ' ' && c <= '~' && c != '"' && c != '\\'; };
  if (!std::ranges::all_of(text, is_plain)) return DumpJson(Json(text));
  std::string json;
  json.reserve(text.size() + 2);
  json.append(1, '"').append(text).push_back('"');
  return json;
}

std::string DumpSortedJson(const SortedJson& json) {
  return json.dump(-1, ' ', /*ensure_ascii=*/false, Json::error_handler_t::replace);
}

}  // namespace kvasir
