#include "protocol/request_fields.h"

#include <cmath>

#include "base/strings.h"
#include "protocol/field_rules.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

using jinja::JsonTypeName;
using jinja::Kind;
using jinja::SequenceType;
using jinja::Value;

constexpr size_t kMaxIgnoredFields = 256;
constexpr size_t kMaxIgnoredNameBytes = 64;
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

RequestFields::RequestFields(std::string_view body) { SetBody(jinja::ParseJson(body)); }

RequestFields::RequestFields(std::string_view body, std::string_view kind) : RequestFields(body) {
  SetKind(kind);
}

RequestFields RequestFields::Parsed(StatusOr<Value> body, std::string_view kind) {
  RequestFields fields;
  fields.SetBody(std::move(body));
  fields.SetKind(kind);
  return fields;
}

void RequestFields::SetBody(StatusOr<Value> parsed) {
  if (!parsed.ok()) {
    Fail(BadField("", "The request body {}", MessageOf(parsed.status())));
  } else if (!parsed->is(Kind::kDict)) {
    Fail(BadField("", "The request body must be a JSON object, not {}", JsonTypeName(*parsed)));
  } else {
    body_ = *std::move(parsed);
  }
}

void RequestFields::SetKind(std::string_view kind) {
  rules_ = &FieldRules::Of(kind);
  for (const FieldRefusal& refusal : rules_->refusals()) {
    const Value* const value = Peek(refusal.path);
    if (value == nullptr) continue;
    if (refusal.Refuses(*value)) Fail(UnsupportedField(refusal.path, refusal.what));
    // A value that asks for nothing is honoured, unless the table calls the field harmless.
    const std::string_view outermost =
        std::string_view(refusal.path).substr(0, refusal.path.find('.'));
    if (rules_->WhyHarmless(outermost).empty()) Accept(refusal.path);
  }
}

RequestFields RequestFields::Within(Value object) {
  RequestFields fields;
  fields.body_ = std::move(object);
  return fields;
}

void RequestFields::Fail(std::optional<ApiError> error) {
  if (!error_.has_value()) error_ = std::move(error);
}

void RequestFields::Inside(std::string_view name, const std::function<void()>& read) {
  const Value absent = Value::None();
  const Value* const object = ReadObject(name);
  if (object != nullptr) marks_.back().whole = false;
  inside_ = object != nullptr ? object : &absent;
  read();
  inside_ = nullptr;
}

void RequestFields::Ignore(std::string_view name, std::string reason) {
  if (Find(name) != nullptr) marks_.back().reason = std::move(reason);
}

std::vector<IgnoredField> RequestFields::Ignored() const {
  std::vector<IgnoredField> ignored;
  if (body_.is(Kind::kDict)) AddIgnored(body_, "", &ignored);
  return ignored;
}

void RequestFields::AddIgnored(const Value& object, const std::string& path,
                               std::vector<IgnoredField>* out) const {
  for (const auto& [key, value] : object.dict().entries) {
    if (out->size() == kMaxIgnoredFields) return;
    if (value.is(Kind::kNone)) continue;
    bool whole = false;
    bool entered = false;
    std::string_view reason;
    for (const Mark& mark : marks_) {
      if (mark.value != &value) continue;
      (mark.whole ? whole : entered) = true;
      if (reason.empty()) reason = mark.reason;
    }
    if (whole && reason.empty()) continue;
    const std::string name = path + std::string(key.view().substr(0, kMaxIgnoredNameBytes));
    if (!whole && entered && value.is(Kind::kDict)) {
      AddIgnored(value, name + ".", out);
      continue;
    }
    if (!whole) reason = rules_ == nullptr ? std::string_view() : rules_->WhyHarmless(name);
    if (reason.empty()) reason = "this endpoint does not know the field";
    out->push_back({name, std::string(reason)});
  }
}

const Value* RequestFields::Peek(std::string_view name) const {
  const size_t count = marks_.size();
  const Value* const value = Find(name);
  marks_.resize(count);
  return value;
}

const Value* RequestFields::Find(std::string_view name) const {
  const Value* value = inside_ != nullptr ? inside_ : &body_;
  while (true) {
    const size_t dot = name.find('.');
    value = FindMember(*value, name.substr(0, dot));
    if (value == nullptr) return nullptr;
    marks_.push_back({value, dot == name.npos});
    if (dot == name.npos) return value;
    name.remove_prefix(dot + 1);
  }
}

const Value* RequestFields::FindUnlessFailed(std::string_view name) const {
  return error_.has_value() ? nullptr : Find(name);
}

const Value* RequestFields::FindInObjects(std::string_view name) {
  for (size_t dot = name.find('.'); dot != name.npos; dot = name.find('.', dot + 1)) {
    const std::string_view path = name.substr(0, dot);
    const Value* const outer = Peek(path);
    if (outer != nullptr && !outer->is(Kind::kDict))
      Fail(BadField(path, "'{}' must be an object, not {}", path, JsonTypeName(*outer)));
  }
  return FindUnlessFailed(name);
}

bool RequestFields::Has(std::string_view name) const { return Peek(name) != nullptr; }

bool RequestFields::IsString(std::string_view name) const {
  const Value* value = Peek(name);
  return value != nullptr && value->is(Kind::kString);
}

bool RequestFields::IsOff(std::string_view name) const {
  const Value* value = Peek(name);
  if (value != nullptr && IsTruthy(*value)) return false;
  Accept(name);
  return true;
}

bool RequestFields::ReadBool(std::string_view name, bool* out) {
  const Value* value = FindInObjects(name);
  if (value == nullptr) return false;
  if (!value->is(Kind::kBool)) {
    Fail(BadField(name, "'{}' must be true or false, not {}", name, JsonTypeName(*value)));
    return false;
  }
  *out = value->as_bool();
  return true;
}

bool RequestFields::ReadString(std::string_view name, size_t max_bytes, std::string* out) {
  const Value* value = FindInObjects(name);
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
  const Value* value = FindInObjects(name);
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

bool RequestFields::ReadBits64(std::string_view name, uint64_t* out) {
  const Value* value = FindInObjects(name);
  if (value == nullptr) return false;
  std::optional<uint64_t> bits = ParseNumber<uint64_t>(value->long_digits());
  if (const std::optional<int64_t> number = AsInteger(*value, INT64_MIN, INT64_MAX))
    bits = static_cast<uint64_t>(*number);
  if (!bits.has_value()) {
    Fail(BadField(name, "'{}' is {}, must be a whole number from {} to {}", name, Shown(*value),
                  INT64_MIN, UINT64_MAX));
    return false;
  }
  *out = *bits;
  return true;
}

bool RequestFields::ReadNumber(std::string_view name, double low, double high, double* out) {
  const Value* value = FindInObjects(name);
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
                                std::vector<std::string>* out, bool skips_empty) {
  const Value* value = FindInObjects(name);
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
    if (skips_empty && item.is(Kind::kString) && item.view().empty()) continue;
    if (!item.is(Kind::kString) || item.view().empty()) {
      Fail(BadField(name, "'{}'[{}] must be a string that is not empty", name, strings.size()));
      return false;
    }
    strings.emplace_back(item.view());
  }
  *out = std::move(strings);
  return true;
}

bool RequestFields::ReadTokens(std::string_view name, uint32_t vocab_size,
                               std::vector<TokenId>* out) {
  const Value* value = FindInObjects(name);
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
  const Value* value = FindInObjects(name);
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

bool RequestFields::ReadTypeOf(std::string_view object, std::string* out) {
  const Value* value = FindInObjects(object);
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
  const Value* value = FindInObjects(name);
  if (value == nullptr || IsArray(*value)) return value;
  Fail(BadField(name, "'{}' must be an array, not {}", name, JsonTypeName(*value)));
  return nullptr;
}

const Value* RequestFields::ReadObject(std::string_view name) {
  const Value* value = FindInObjects(name);
  if (value == nullptr || value->is(Kind::kDict)) return value;
  Fail(BadField(name, "'{}' must be an object, not {}", name, JsonTypeName(*value)));
  return nullptr;
}

}  // namespace kvasir
