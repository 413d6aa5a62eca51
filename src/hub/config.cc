#include "hub/config.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <nlohmann/json.hpp>
#include <utility>

#include "base/json_shape.h"
#include "base/strings.h"
#include "gguf/quoted_text.h"

namespace kvasir {
namespace {

constexpr size_t kMaxHubJsonDepth = 64;
constexpr size_t kMaxTaggedBytes = size_t{1} << 20;  // Tags multiply the values.
constexpr const char* kFloatTag = "__float__";

// Python writes Infinity and NaN as bare words, which are not JSON. Transformers 5 writes
// {"__float__": "Infinity"} instead, and this gives older files the same form. With `keep_places` they
// become an empty list of the same length.
std::string WithoutBareFloats(std::string_view text, bool keep_places) {
  std::string out;
  bool in_string = false;
  for (size_t i = 0; i < text.size(); ++i) {
    std::string_view word;
    for (const std::string_view bare : {"Infinity", "-Infinity", "NaN"}) {
      if (!in_string && text.substr(i).starts_with(bare)) word = bare;
    }
    if (!word.empty()) {
      out += keep_places ? fmt::format("{:{}}", "[]", word.size())
                         : fmt::format(R"({{"{}":"{}"}})", kFloatTag, word);
      i += word.size() - 1;
      continue;
    }
    out += text[i];
    if (text[i] == '"') in_string = !in_string;
    if (text[i] == '\\' && i + 1 < text.size()) out += text[++i];
  }
  return out;
}

// Says where and why `text`, which the parser has refused, is not JSON.
std::string SyntaxProblem(std::string_view text) {
  const bool may_have_floats = text.size() <= kMaxTaggedBytes;
  const size_t at = FindJsonError(may_have_floats ? WithoutBareFloats(text, /*keep_places=*/true)
                                                  : std::string(text))
                        .value_or(0);
  const std::string_view before = text.substr(0, at);
  const std::string_view line = before.substr(before.rfind('\n') + 1);
  const auto begins_character = [](char c) { return (c & 0xC0) != 0x80; };
  const std::string place =
      fmt::format("line {}, column {}", 1 + std::count(before.begin(), before.end(), '\n'),
                  1 + std::count_if(line.begin(), line.end(), begins_character));
  if (at == text.size()) return place + ": the JSON ends too early; is the download complete?";
  const size_t last = before.find_last_not_of(" \t\r\n");
  if (last != std::string_view::npos && text[last] == ',' && (text[at] == '}' || text[at] == ']')) {
    return fmt::format("{}: JSON allows no comma before '{}'; remove it", place, text[at]);
  }
  constexpr size_t kShownBytes = 24;  // On each side.
  const size_t from = at - std::min(line.size(), kShownBytes);
  const size_t end = std::min(text.find_first_of("\r\n", at), at + kShownBytes);
  return fmt::format("{}: is not valid JSON near {}; correct the file or download it again", place,
                     Quoted(text.substr(from, end - from)));
}

std::optional<double> NumberIn(const SortedJson& value) {
  constexpr double kInfinity = std::numeric_limits<double>::infinity();
  if (value.is_number()) return value.get<double>();
  const auto tagged = value.find(kFloatTag);
  if (tagged != value.end() && *tagged == "Infinity") return kInfinity;
  if (tagged != value.end() && *tagged == "-Infinity") return -kInfinity;
  return std::nullopt;
}

// Files also write 4096.0 for 4096.
std::optional<uint32_t> CountIn(const SortedJson& value) {
  const double number = NumberIn(value).value_or(-1);
  if (number < 0 || number > INT32_MAX || number != std::floor(number)) return std::nullopt;
  return static_cast<uint32_t>(number);
}

std::optional<std::string> TextIn(const SortedJson& value) {
  return value.is_string() ? std::optional(value.get<std::string>()) : std::nullopt;
}

// The first of the spellings in `key` that `object` has a value for, or else the first of all.
std::string_view SpellingIn(const SortedJson& object, std::string_view key) {
  for (const std::string_view spelling : SplitList(key, '|')) {
    const auto found = object.find(std::string(spelling));
    if (found != object.end() && !found->is_null()) return spelling;
  }
  return key.substr(0, key.find('|'));
}

}  // namespace

StatusOr<HubConfig> HubConfig::Parse(std::string_view name, std::string_view text) {
  if (text.size() > kMaxHubJsonBytes) {
    return InvalidArgument("{}: has {} bytes, at most {} can be read", name, text.size(),
                           kMaxHubJsonBytes);
  }
  const JsonShape shape = ShapeOfJson(text);
  if (shape.depth > kMaxHubJsonDepth || shape.values > kMaxHubJsonValues) {
    return InvalidArgument("{}: is nested deeper than {} or has more than {} values", name,
                           kMaxHubJsonDepth, kMaxHubJsonValues);
  }
  if (text.starts_with("version https://git-lfs")) {
    return InvalidArgument("{}: is a git-lfs pointer; fetch the file with 'git lfs pull'", name);
  }
  SortedJson json = ReadSortedJson(text);
  if (json.is_discarded() && text.size() <= kMaxTaggedBytes) {
    json = ReadSortedJson(WithoutBareFloats(text, /*keep_places=*/false));
  }
  if (json.is_discarded()) return InvalidArgument("{}: {}", name, SyntaxProblem(text));
  if (!json.is_object()) {
    return InvalidArgument("{}: is not a JSON object; it begins {}", name, Quoted(text, 24));
  }
  HubConfig config;
  config.name_ = name;
  config.json_ = std::make_shared<const SortedJson>(std::move(json));
  config.status_ = std::make_shared<Status>();
  config.asked_ = std::make_shared<Names>();
  return config;
}

const SortedJson* HubConfig::Find(std::string_view key) const {
  for (const std::string_view spelling : SplitWords(key, "|")) {
    if (!WasAsked(spelling)) asked_->emplace(spelling);
  }
  const auto found = json_->find(std::string(SpellingIn(*json_, key)));
  return found == json_->end() || found->is_null() ? nullptr : &*found;
}

void HubConfig::Report(StatusCode code, std::string_view key, std::string_view why) const {
  if (!status_->ok()) return;
  const SortedJson* value = Find(key);
  constexpr size_t kMaxShownValues = 8;
  std::string shown;
  if (value != nullptr && value->size() <= kMaxShownValues) {
    shown = ": " + Quoted(TextIn(*value).value_or(DumpSortedJson(*value)), 120);
  }
  const std::string path = path_ + std::string(SpellingIn(*json_, key));
  *status_ = MakeStatus(code, "{}: key {}{} {}", name_, Quoted(path), shown, why);
}

void HubConfig::Refuse(std::string_view key, std::string_view why) const {
  Report(StatusCode::kUnimplemented, key, why);
}

void HubConfig::Fail(std::string_view key, std::string_view why) const {
  Report(StatusCode::kInvalidArgument, key, why);
}

template <typename T, typename Read>
T HubConfig::One(std::string_view key, std::optional<T> fallback, std::string_view kind,
                 Read read) const {
  const SortedJson* value = Find(key);
  const std::optional<T> result = value == nullptr ? std::move(fallback) : read(*value);
  if (!result.has_value())
    Fail(key, value == nullptr ? "is missing" : fmt::format("is not {}", kind));
  return result.value_or(T{});
}

template <typename T, typename Read>
std::vector<T> HubConfig::Many(std::string_view key, std::string_view kind, Read read) const {
  std::vector<T> results;
  const SortedJson* list = Find(key);
  if (list == nullptr) return results;
  for (size_t i = 0; i < (list->is_array() ? list->size() : 1); ++i) {
    auto result = read(list->is_array() ? (*list)[i] : *list);
    if (!result.has_value()) {
      Fail(key, fmt::format("is not a list of {}", kind));
      return {};
    }
    results.push_back(static_cast<T>(*std::move(result)));
  }
  return results;
}

uint32_t HubConfig::Size(std::string_view key, std::optional<uint32_t> fallback) const {
  const uint32_t size = Count(key, fallback);
  if (size == 0) Fail(key, "must be at least 1");
  return std::max(size, 1u);
}

uint32_t HubConfig::Count(std::string_view key, std::optional<uint32_t> fallback) const {
  return One(key, fallback, "a whole number from 0 to 2147483647", CountIn);
}

double HubConfig::Number(std::string_view key, std::optional<double> fallback) const {
  return One(key, fallback, "a number", [](const SortedJson& value) {
    const std::optional<double> number = NumberIn(value);
    const bool fits = number.has_value() && std::abs(*number) <= std::numeric_limits<float>::max();
    return fits ? number : std::nullopt;
  });
}

bool HubConfig::Flag(std::string_view key, bool fallback) const {
  return One<bool>(key, fallback, "true or false", [](const SortedJson& value) {
    return value.is_boolean() ? std::optional(value.get<bool>()) : std::nullopt;
  });
}

std::string HubConfig::Text(std::string_view key, std::optional<std::string_view> fallback) const {
  return One(key, std::optional<std::string>(fallback), "a string", TextIn);
}

std::vector<int32_t> HubConfig::Counts(std::string_view key) const {
  return Many<int32_t>(key, "whole numbers from 0 to 2147483647", CountIn);
}

std::vector<double> HubConfig::Numbers(std::string_view key) const {
  return Many<double>(key, "numbers", NumberIn);
}

std::vector<std::string> HubConfig::Texts(std::string_view key) const {
  return Many<std::string>(key, "strings", TextIn);
}

HubConfig HubConfig::At(std::string_view key, const SortedJson& object) const {
  HubConfig child = *this;
  child.path_ = fmt::format("{}{}.", path_, SpellingIn(*json_, key));
  child.json_ = std::shared_ptr<const SortedJson>(json_, &object);
  return child;
}

std::vector<HubConfig> HubConfig::Children(std::string_view key) const {
  constexpr size_t kMaxChildren = size_t{1} << 18;
  if (Has(key) && Find(key)->size() > kMaxChildren) {
    Fail(key, fmt::format("has more than {} elements", kMaxChildren));
    return {};
  }
  return Many<HubConfig>(key, "objects", [&](const SortedJson& value) {
    return value.is_object() ? std::optional(At(key, value)) : std::nullopt;
  });
}

HubConfig HubConfig::Child(std::string_view key) const {
  static const SortedJson kEmpty = SortedJson::object();
  const SortedJson* value = Find(key);
  if (value != nullptr && !value->is_object()) Fail(key, "is not an object");
  return At(key, value != nullptr && value->is_object() ? *value : kEmpty);
}

HubConfig HubConfig::WithDefaults(const HubConfig& other,
                                  const std::vector<std::string_view>& only) const {
  SortedJson merged = *json_;
  for (const auto& item : other.json_->items()) {
    const bool wanted = only.empty() || std::count(only.begin(), only.end(), item.key()) > 0;
    if (wanted) merged.emplace(item.key(), item.value());
  }
  HubConfig config = *this;
  config.json_ = std::make_shared<const SortedJson>(std::move(merged));
  return config;
}

}  // namespace kvasir
