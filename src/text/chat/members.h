// Reads members of JSON objects, as ParseJson (text/jinja/json.h) makes them.
// Thread: pure functions.
#ifndef KVASIR_TEXT_CHAT_MEMBERS_H_
#define KVASIR_TEXT_CHAT_MEMBERS_H_

#include <memory>
#include <span>
#include <string_view>
#include <utility>

#include "text/jinja/value.h"

namespace kvasir {

// The member `name` of a JSON object; nullptr when it is absent or null, or `object` is none.
inline const jinja::Value* FindMember(const jinja::Value& object, std::string_view name) {
  const jinja::Value* const member =
      object.is(jinja::Kind::kDict) ? object.dict().Find(name) : nullptr;
  return member == nullptr || member->is(jinja::Kind::kNone) ? nullptr : member;
}

// The member `name` if it is a string, otherwise "".
inline std::string_view StringMember(const jinja::Value& object, std::string_view name) {
  const jinja::Value* const member = FindMember(object, name);
  return member != nullptr && member->is(jinja::Kind::kString) ? member->view() : "";
}

// The items of the member `name` if it is an array, otherwise none.
inline std::span<const jinja::Value> ArrayMember(const jinja::Value& object,
                                                 std::string_view name) {
  const jinja::Value* const member = FindMember(object, name);
  if (member == nullptr || !member->is_sequence(jinja::SequenceType::kList)) return {};
  return member->items();
}

// A copy of `object` without the member `name`. REQUIRES: it is an object.
inline jinja::Value WithoutMember(const jinja::Value& object, std::string_view name) {
  auto rest = std::make_shared<jinja::DictObject>();
  for (const auto& [key, value] : object.dict().entries) {
    if (key.view() != name) rest->Set(key, value);
  }
  return jinja::Value::Dict(std::move(rest));
}

// A string that cannot become a control token.
inline jinja::Value UntrustedString(std::string_view text) {
  return jinja::Value::String(text, /*trusted=*/false);
}

inline jinja::Value PlainMessage(std::string_view role, std::string_view text) {
  return jinja::Value::Dict({{"role", UntrustedString(role)}, {"content", UntrustedString(text)}});
}

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_MEMBERS_H_
