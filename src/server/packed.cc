#include "server/packed.h"

#include <boost/pfr/core.hpp>
#include <type_traits>

#include "server/parent_link.h"

namespace kvasir {
namespace {

// Passes all bytes of `value` to `copy`, which either reads or overwrites them. So one walk serves both
// directions. `max_size` bounds the containers that a damaged message can ask for.
template <typename T>
void WalkFields(T& value, size_t max_size, const std::function<void(char*, size_t)>& copy) {
  const auto walk = [&](auto& part) { WalkFields(part, max_size, copy); };
  const auto walk_size = [&](size_t size) {
    copy(reinterpret_cast<char*>(&size), sizeof(size));
    return std::min(size, max_size);
  };
  if constexpr (std::is_arithmetic_v<T> || std::is_enum_v<T> ||
                std::is_same_v<T, BlockCodec::Key>) {
    copy(reinterpret_cast<char*>(&value), sizeof(value));
  } else if constexpr (std::is_same_v<T, std::string>) {
    value.resize(walk_size(value.size()));
    copy(value.data(), value.size());
  } else if constexpr (requires { value.has_value(); }) {
    if (walk_size(value.has_value()) > 0) walk(value.has_value() ? *value : value.emplace());
  } else if constexpr (requires { value.resize(0); }) {
    value.resize(walk_size(value.size()));
    for (auto& item : value) walk(item);
  } else if constexpr (requires { typename T::mapped_type; }) {
    std::vector<typename T::key_type> keys;
    for (const auto& entry : value) keys.push_back(entry.first);
    walk(keys);
    for (const auto& key : keys) walk(value[key]);
  } else if constexpr (std::is_same_v<T, ModelFlags>) {  // Boost.PFR does not see base classes.
    walk(static_cast<ModelPath&>(value));
    walk(static_cast<ModelSettings&>(value));
  } else if constexpr (std::is_aggregate_v<T>) {
    boost::pfr::for_each_field(value, walk);
  } else {
    constexpr bool kIsFunction = requires { value.target_type(); };
    constexpr bool kIsReplaceable = requires { value.Set({}); };
    static_assert(kIsFunction || kIsReplaceable, "a field of this type cannot be sent");
  }
}

}  // namespace

template <typename Message>
std::string PackMessage(Message message) {
  std::string bytes;
  WalkFields(message, SIZE_MAX, [&](char* from, size_t size) { bytes.append(from, size); });
  return bytes;
}

template <typename Message>
std::optional<Message> UnpackMessage(std::string_view bytes) {
  Message message;
  size_t at = 0;
  WalkFields(message, bytes.size(), [&](char* to, size_t size) {
    if (at + size <= bytes.size()) bytes.copy(to, size, at);
    at += size;
  });
  return at == bytes.size() ? std::optional(std::move(message)) : std::nullopt;
}

template std::string PackMessage(ParentLink);
template std::optional<ParentLink> UnpackMessage(std::string_view);
template std::string PackMessage(RecordRequest);
template std::optional<RecordRequest> UnpackMessage(std::string_view);
template std::string PackMessage(RecordResult);
template std::optional<RecordResult> UnpackMessage(std::string_view);

}  // namespace kvasir
