#include "api/protocols/request_fields.h"

#include <cmath>

#include "text/jinja/json.h"

namespace kvasir {
namespace {

using jinja::JsonTypeName;
using jinja::Kind;
using jinja::SequenceType;
using jinja::Value;

constexpr size_t kMaxLogitBiases = 1024;
// Doubles count every whole number up to here.
constexpr double kMaxWholeDouble = 9007199254740992.0;

bool IsArray(const Value& value) { return value.is_sequence(SequenceType::kList); }

// The whole number `value` is, within [low, high].
std::optional<int64_t> AsInteger(const Value& value, int64_t low, int64_t high) {
  int64_t number = 0;
  if (value.is(Kind::kInt)) {
    number = value.as_int();
  } else if (value.is(Kind::kFloat)) {
    const double real = value.as_double();
    if (std::floor(real) != real || std::fabs(real) > kMaxWholeDouble) return std::nullopt;
    number = static_cast<int64_t>(real);
  } else {
    return std::nullopt;
  }
  if (number < low || number > high) return std::nullopt;
  return number;
}

// The number, or NaN for anything else.
double AsNumber(const Value& value) {
  return value.is(Kind::kInt) || value.is(Kind::kFloat) ? value.as_double() : NAN;
}

// For messages: a number itself, the type of anything else.
std::string Shown(const Value& value) {
  if (!std::isnan(AsNumber(value))) return jinja::ToText(value).bytes();
  return std::string(JsonTypeName(value));
}

// Reads an array of token ids; what is wrong with it, if anything.
std::optional<ApiError> TokensOf(const std::string& path, const Value& array, uint32_t vocab_size,
                                 std::vector<TokenId>* out) {
  out->clear();
  out->reserve(array.items().size());
  for (const Value& item : array.items()) {
    const std::optional<int64_t> id = AsInteger(item, 0, int64_t{vocab_size} - 1);
    if (!id.has_value()) {
      const std::string at = fmt::format("{}[{}]", path, out->size());
      return BadField(at, "{} is {}, must be a token id (0 to {})", at, Shown(item),
                      vocab_size - 1);
    }
    out->push_back(TokenId{static_cast<int32_t>(*id)});
  }
  return std::nullopt;
}

}  // namespace

RequestFields::RequestFields(std::string_view body) {
  StatusOr<Value> parsed = jinja::ParseJson(body);
  if (!parsed.ok()) {
    Fail(BadField("", "The request body {}", MessageOf(parsed.status())));
  } else if (!parsed->is(Kind::kDict)) {
    Fail(BadField("", "The request body must be a JSON object, not {}", JsonTypeName(*parsed)));
  } else {
    body_ = *std::move(parsed);
  }
}

void RequestFields::Fail(std::optional<ApiError> error) {
  if (!error_.has_value()) error_ = std::move(error);
}

const Value* RequestFields::Find(std::string_view name) const {
  const Value* object = &body_;
  for (size_t dot = name.find('.'); dot != std::string_view::npos; dot = name.find('.')) {
    object = FindMember(*object, name.substr(0, dot));
    if (object == nullptr) return nullptr;
    name.remove_prefix(dot + 1);
  }
  return FindMember(*object, name);
}

const Value* RequestFields::FindUnlessFailed(std::string_view name) const {
  return error_.has_value() ? nullptr : Find(name);
}

bool RequestFields::Has(std::string_view name) const { return Find(name) != nullptr; }

bool RequestFields::IsString(std::string_view name) const {
  const Value* value = Find(name);
  return value != nullptr && value->is(Kind::kString);
}

bool RequestFields::IsNumber(std::string_view name, double number) const {
  const Value* value = Find(name);
  return value != nullptr && AsNumber(*value) == number;
}

bool RequestFields::IsOff(std::string_view name) const {
  const Value* value = Find(name);
  return value == nullptr || !IsTruthy(*value);
}

bool RequestFields::ReadBool(std::string_view name, bool* out) {
  const Value* value = FindUnlessFailed(name);
  if (value == nullptr) return false;
  if (!value->is(Kind::kBool)) {
    Fail(BadField(name, "'{}' must be true or false, not {}", name, JsonTypeName(*value)));
    return false;
  }
  *out = value->as_bool();
  return true;
}

bool RequestFields::ReadString(std::string_view name, size_t max_bytes, std::string* out) {
  const Value* value = FindUnlessFailed(name);
  if (value == nullptr) return false;
  if (!value->is(Kind::kString)) {
    Fail(BadField(name, "'{}' must be a string, not {}", name, JsonTypeName(*value)));
    return false;
  }
  const std::string_view text = value->view();
  if (text.size() > max_bytes) {
    Fail(BadField(name, "'{}' has {} bytes, at most {} are allowed", name, text.size(), max_bytes));
    return false;
  }
  *out = text;
  return true;
}

bool RequestFields::ReadInteger(std::string_view name, int64_t low, int64_t high, int64_t* out) {
  const Value* value = FindUnlessFailed(name);
  if (value == nullptr) return false;
  const std::optional<int64_t> number = AsInteger(*value, low, high);
  if (!number.has_value()) {
    Fail(BadField(name, "'{}' is {}, must be a whole number from {} to {}", name, Shown(*value),
                  low, high));
    return false;
  }
  *out = *number;
  return true;
}

bool RequestFields::ReadNumber(std::string_view name, double low, double high, double* out) {
  const Value* value = FindUnlessFailed(name);
  if (value == nullptr) return false;
  const double number = AsNumber(*value);
  if (!(number >= low && number <= high)) {
    Fail(BadField(name, "'{}' is {}, must be a number from {} to {}", name, Shown(*value), low,
                  high));
    return false;
  }
  *out = number;
  return true;
}

bool RequestFields::ReadStrings(std::string_view name, size_t max_count,
                                std::vector<std::string>* out) {
  const Value* value = FindUnlessFailed(name);
  if (value == nullptr) return false;
  const Value list = value->is(Kind::kString) ? Value::Sequence({*value}) : *value;
  if (!IsArray(list)) {
    Fail(BadField(name, "'{}' must be a string or an array of strings, not {}", name,
                  JsonTypeName(list)));
    return false;
  }
  if (list.items().size() > max_count) {
    Fail(BadField(name, "'{}' has {} strings, at most {} are allowed", name, list.items().size(),
                  max_count));
    return false;
  }
  std::vector<std::string> strings;
  for (const Value& item : list.items()) {
    if (!item.is(Kind::kString) || item.view().empty()) {
      Fail(BadField(name, "'{}'[{}] must be a string that is not empty", name, strings.size()));
      return false;
    }
    strings.emplace_back(item.view());
  }
  *out = std::move(strings);
  return true;
}

bool RequestFields::ReadLogitBias(std::string_view name,
                                  std::vector<std::pair<TokenId, float>>* out) {
  const Value* value = FindUnlessFailed(name);
  if (value == nullptr) return false;
  if (!value->is(Kind::kDict)) {
    Fail(BadField(name, "'{}' must be an object of token ids and biases, not {}", name,
                  JsonTypeName(*value)));
    return false;
  }
  const auto& entries = value->dict().entries;
  if (entries.size() > kMaxLogitBiases) {
    Fail(BadField(name, "'{}' has {} entries, at most {} are allowed", name, entries.size(),
                  kMaxLogitBiases));
    return false;
  }
  std::vector<std::pair<TokenId, float>> biases;
  for (const auto& [id, bias] : entries) {
    const std::string key(id.view());
    const bool digits =
        !key.empty() && key.size() <= 9 && key.find_first_not_of("0123456789") == std::string::npos;
    if (!digits) {
      Fail(BadField(name, "'{}' has the key '{}', which is not a token id", name, key));
      return false;
    }
    const double number = AsNumber(bias);
    if (!(number >= -100.0 && number <= 100.0)) {
      Fail(BadField(name, "'{}' of token {} is {}, must be a number from -100 to 100", name, key,
                    Shown(bias)));
      return false;
    }
    // -100 is a ban, as OpenAI documents it.
    const float effect = number == -100.0 ? -INFINITY : static_cast<float>(number);
    biases.emplace_back(TokenId{std::stoi(key)}, effect);
  }
  *out = std::move(biases);
  return true;
}

bool RequestFields::ReadTokens(std::string_view name, uint32_t vocab_size,
                               std::vector<TokenId>* out) {
  const Value* value = FindUnlessFailed(name);
  if (value == nullptr) return false;
  if (!IsArray(*value)) {
    Fail(BadField(name, "'{}' must be an array of token ids, not {}", name, JsonTypeName(*value)));
    return false;
  }
  std::optional<ApiError> problem = TokensOf(std::string(name), *value, vocab_size, out);
  if (!problem.has_value()) return true;
  Fail(*std::move(problem));
  return false;
}

bool RequestFields::ReadPrompts(std::string_view name, uint32_t vocab_size, size_t max_count,
                                std::vector<PromptInput>* out) {
  const Value* value = FindUnlessFailed(name);
  if (value == nullptr) return false;
  // One prompt is a list of one; a list that begins with a number is one prompt of ids.
  const bool one = value->is(Kind::kString) || (IsArray(*value) && !value->items().empty() &&
                                                !std::isnan(AsNumber(value->items()[0])));
  const Value list = one ? Value::Sequence({*value}) : *value;
  if (!IsArray(list) || list.items().empty() || list.items().size() > max_count) {
    if (max_count == 1) {
      Fail(BadField(name, "'{}' must be one string or one array of token ids", name));
    } else {
      Fail(BadField(name,
                    "'{}' must be a string, an array of token ids, or an array of 1 to {} of those",
                    name, max_count));
    }
    return false;
  }
  std::vector<PromptInput> prompts(list.items().size());
  for (size_t i = 0; i < prompts.size(); ++i) {
    const Value& item = list.items()[i];
    const std::string path = one ? std::string(name) : fmt::format("{}[{}]", name, i);
    if (item.is(Kind::kString)) {
      prompts[i].text = item.view();
      continue;
    }
    prompts[i].is_tokens = true;
    std::optional<ApiError> problem =
        IsArray(item) ? TokensOf(path, item, vocab_size, &prompts[i].tokens)
                      : BadField(path, "'{}' must be a string or an array of token ids", path);
    if (problem.has_value()) {
      Fail(*std::move(problem));
      return false;
    }
  }
  *out = std::move(prompts);
  return true;
}

bool RequestFields::ReadBoolIn(std::string_view object, std::string_view name, bool* out) {
  const Value* value = FindUnlessFailed(object);
  if (value == nullptr) return false;
  if (!value->is(Kind::kDict)) {
    Fail(BadField(object, "'{}' must be an object, not {}", object, JsonTypeName(*value)));
    return false;
  }
  const Value* found = FindMember(*value, name);
  if (found == nullptr) return false;
  if (!found->is(Kind::kBool)) {
    const std::string path = fmt::format("{}.{}", object, name);
    Fail(BadField(path, "'{}' must be true or false, not {}", path, JsonTypeName(*found)));
    return false;
  }
  *out = found->as_bool();
  return true;
}

bool RequestFields::ReadTypeOf(std::string_view object, std::string* out) {
  const Value* value = FindUnlessFailed(object);
  if (value == nullptr) return false;
  const Value* type = FindMember(*value, "type");
  if (type == nullptr || !type->is(Kind::kString)) {
    Fail(BadField(object, "'{}' must be an object with a \"type\"", object));
    return false;
  }
  *out = type->view();
  return true;
}

const Value* RequestFields::ReadArray(std::string_view name) {
  const Value* value = FindUnlessFailed(name);
  if (value == nullptr || IsArray(*value)) return value;
  Fail(BadField(name, "'{}' must be an array, not {}", name, JsonTypeName(*value)));
  return nullptr;
}

const Value* RequestFields::ReadObject(std::string_view name) {
  const Value* value = FindUnlessFailed(name);
  if (value == nullptr || value->is(Kind::kDict)) return value;
  Fail(BadField(name, "'{}' must be an object, not {}", name, JsonTypeName(*value)));
  return nullptr;
}

}  // namespace kvasir
