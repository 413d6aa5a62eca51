// Status: the result of an operation that can fail because of input, I/O or another machine. Bugs
// in our own code go through base/check.h; expected outcomes (a miss, a full pool) are
// std::optional or an enum.
//
// This is Abseil's Status with constructors that format. A message names what was wrong, where, and
// what to do, in one line without a full stop: callers put a file name or an option in front of it.
#ifndef KVASIR_BASE_STATUS_H_
#define KVASIR_BASE_STATUS_H_

#include <fmt/core.h>

#include <string>
#include <string_view>
#include <utility>

#include "absl/status/status.h"
#include "absl/status/statusor.h"

namespace kvasir {

using absl::OkStatus;
using absl::Status;
using absl::StatusCode;
template <typename T>
using StatusOr = absl::StatusOr<T>;

// Builds a Status from a code and a finished message. Debian's absl::string_view is not
// std::string_view, so code elsewhere never calls absl's constructors.
Status MakeStatus(StatusCode code, std::string_view message);

// The same from a format and its arguments. `cold` keeps the code of error paths small.
[[gnu::cold]] Status FormatStatus(StatusCode code, fmt::string_view format, fmt::format_args args);

// For the codes that have no function of their own below.
template <typename First, typename... Args>
Status MakeStatus(StatusCode code, fmt::format_string<First, Args...> format, First&& first,
                  Args&&... args) {
  return FormatStatus(code, format, fmt::make_format_args(first, args...));
}

// The message of `status` as a std type; empty for OK. Lives as long as `status`.
std::string_view MessageOf(const Status& status);

// The same code with "<prefix>: " put in front of the message. OK stays OK.
Status WithPrefix(const Status& status, std::string_view prefix);

// The input (a file, an option, a request) is wrong.
template <typename... Args>
Status InvalidArgument(fmt::format_string<Args...> format, Args&&... args) {
  return FormatStatus(StatusCode::kInvalidArgument, format, fmt::make_format_args(args...));
}

// A named thing that does not exist.
template <typename... Args>
Status NotFound(fmt::format_string<Args...> format, Args&&... args) {
  return FormatStatus(StatusCode::kNotFound, format, fmt::make_format_args(args...));
}

// The input is correct but asks for something that Kvasir cannot do.
template <typename... Args>
Status Unimplemented(fmt::format_string<Args...> format, Args&&... args) {
  return FormatStatus(StatusCode::kUnimplemented, format, fmt::make_format_args(args...));
}

// The machine has not enough of something: memory, disk, descriptors.
template <typename... Args>
Status ResourceExhausted(fmt::format_string<Args...> format, Args&&... args) {
  return FormatStatus(StatusCode::kResourceExhausted, format, fmt::make_format_args(args...));
}

// An operating-system call failed; `format` names the call and the object, errno's text follows.
template <typename... Args>
Status Internal(fmt::format_string<Args...> format, Args&&... args) {
  return FormatStatus(StatusCode::kInternal, format, fmt::make_format_args(args...));
}

}  // namespace kvasir

#define KV_CONCAT_INNER(a, b) a##b
#define KV_CONCAT(a, b) KV_CONCAT_INNER(a, b)

// Returns from the enclosing function when `expression` is not OK.
#define KV_RETURN_IF_ERROR(expression)          \
  do {                                          \
    ::kvasir::Status kv_status_ = (expression); \
    if (!kv_status_.ok()) return kv_status_;    \
  } while (false)

// KV_ASSIGN_OR_RETURN(auto x, F()): x = the value, or return the error.
#define KV_ASSIGN_OR_RETURN(target, expression) \
  KV_ASSIGN_OR_RETURN_INNER(KV_CONCAT(kv_statusor_, __LINE__), target, expression)
#define KV_ASSIGN_OR_RETURN_INNER(statusor, target, expression) \
  auto statusor = (expression);                                 \
  if (!statusor.ok()) return statusor.status();                 \
  target = std::move(statusor).value()

#endif  // KVASIR_BASE_STATUS_H_
