#include "stages/messages.h"

#include <bit>
#include <boost/pfr/core.hpp>
#include <cstring>
#include <type_traits>
#include <utility>

namespace kvasir::stages {
namespace {

static_assert(std::endian::native == std::endian::little);

// Not every byte is a valid bool, so messages have none.
template <typename T>
concept Number = (std::is_arithmetic_v<T> && !std::is_same_v<T, bool>) || std::is_enum_v<T>;

template <typename T>
concept List = requires(T list) {
  list.resize(0);
};

template <typename T>
void Put(const T& value, std::string& out) {
  if constexpr (Number<T>) {
    out.append(reinterpret_cast<const char*>(&value), sizeof(value));
  } else if constexpr (List<T>) {
    Put(static_cast<uint32_t>(value.size()), out);
    if constexpr (Number<typename T::value_type>) {
      out.append(reinterpret_cast<const char*>(value.data()), std::span(value).size_bytes());
    } else {
      for (const auto& item : value) Put(item, out);
    }
  } else if constexpr (!std::is_empty_v<T>) {
    boost::pfr::for_each_field(value, [&out](const auto& field) { Put(field, out); });
  }
}

bool TakeBytes(void* to, size_t size, std::string_view& in) {
  if (size > in.size()) return false;
  if (size > 0) std::memcpy(to, in.data(), size);
  in.remove_prefix(size);
  return true;
}

// These items take several times as much memory as bytes of a message, so their lists are limited.
template <typename Item>
constexpr uint32_t kMaxItems = UINT32_MAX;
template <>
constexpr uint32_t kMaxItems<Sequence> = kMaxSequences;
template <>
constexpr uint32_t kMaxItems<std::vector<BlockId>> = kMaxKvGroups;

// A list grows only with the items that are there, whatever count it announces.
template <typename T>
bool Take(T& value, std::string_view& in) {
  bool is_whole = true;
  if constexpr (Number<T>) {
    is_whole = TakeBytes(&value, sizeof(value), in);
  } else if constexpr (List<T>) {
    using Item = typename T::value_type;
    uint32_t count = 0;
    if (!Take(count, in) || count > kMaxItems<Item>) return false;
    if constexpr (Number<Item>) {
      if (count > in.size() / sizeof(Item)) return false;
      value.resize(count);
      is_whole = TakeBytes(value.data(), count * sizeof(Item), in);
    } else {
      while (is_whole && value.size() < count) is_whole = Take(value.emplace_back(), in);
    }
  } else if constexpr (!std::is_empty_v<T>) {
    boost::pfr::for_each_field(value, [&](auto& field) { is_whole = is_whole && Take(field, in); });
  }
  return is_whole;
}

template <size_t... kIndex>
std::optional<Message> EmptyMessage(size_t index, std::index_sequence<kIndex...> /*all*/) {
  if (index >= sizeof...(kIndex)) return std::nullopt;
  Message all[] = {Message(std::in_place_index<kIndex>)...};
  return std::move(all[index]);
}

}  // namespace

std::string Encode(const Message& message) {
  std::string bytes;
  Put(static_cast<uint8_t>(message.index()), bytes);
  std::visit([&bytes](const auto& kind) { Put(kind, bytes); }, message);
  return bytes;
}

std::optional<Message> Decode(std::string_view bytes) {
  uint8_t index = 0;
  if (!Take(index, bytes)) return std::nullopt;
  std::optional<Message> message =
      EmptyMessage(index, std::make_index_sequence<std::variant_size_v<Message>>());
  if (!message.has_value()) return std::nullopt;
  const bool is_whole = std::visit([&bytes](auto& kind) { return Take(kind, bytes); }, *message);
  if (!is_whole || !bytes.empty()) return std::nullopt;
  return message;
}

}  // namespace kvasir::stages
