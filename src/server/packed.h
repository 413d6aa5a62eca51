// The messages between a parent and its children: the fields of a struct, one after another.
//
// Both ends are the same program, so there is no version. Functions and Replaceable values belong to
// one process, and are left out. packed.cc lists the types of messages. Thread: any.
#ifndef KVASIR_SERVER_PACKED_H_
#define KVASIR_SERVER_PACKED_H_

#include <optional>
#include <string>
#include <string_view>

namespace kvasir {

template <typename Message>
std::string PackMessage(Message message);
// nullopt if `bytes` are too few or too many.
template <typename Message>
std::optional<Message> UnpackMessage(std::string_view bytes);

}  // namespace kvasir

#endif  // KVASIR_SERVER_PACKED_H_
