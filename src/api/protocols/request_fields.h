// RequestFields: the JSON object of a request body, read field by field with a type and a range
// for each.
//
// The body is parsed once, into the values that chat templates read, so messages and tools go on
// from here as they are. The first thing that is wrong becomes error(), naming the field; reads
// after it do nothing. A field that is absent or null leaves its output as it was. If a key comes
// twice, the last one counts. A name may be a path into objects, such as "metadata.user_id".
// The HTTP server limits the size of a body. Thread: one.
#ifndef KVASIR_API_PROTOCOLS_REQUEST_FIELDS_H_
#define KVASIR_API_PROTOCOLS_REQUEST_FIELDS_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "api/error.h"
#include "base/ids.h"
#include "text/chat/members.h"
#include "text/jinja/value.h"

namespace kvasir {

// One prompt of a completion request.
struct PromptInput {
  std::string text;
  std::vector<TokenId> tokens;
  bool is_tokens = false;
};

class RequestFields {
 public:
  // A body that is not a JSON object, or one that ParseJson refuses, gives an object without fields
  // whose error() says why.
  explicit RequestFields(std::string_view body);

  const jinja::Value& body() const { return body_; }
  const std::optional<ApiError>& error() const { return error_; }
  void Fail(std::optional<ApiError> error);  // Kept if it is the first.

  bool Has(std::string_view name) const;  // Present and not null.
  bool IsString(std::string_view name) const;
  bool IsNumber(std::string_view name, double number) const;
  // Absent, null, false, 0, "", [] or {}: the ways to say that a feature is not wanted.
  bool IsOff(std::string_view name) const;

  bool ReadBool(std::string_view name, bool* out);
  bool ReadString(std::string_view name, size_t max_bytes, std::string* out);
  // Whole numbers, also written as 16.0. True when `out` was set.
  bool ReadInteger(std::string_view name, int64_t low, int64_t high, int64_t* out);
  bool ReadNumber(std::string_view name, double low, double high, double* out);
  // A string or an array of at most `max_count` strings, none of them empty.
  bool ReadStrings(std::string_view name, size_t max_count, std::vector<std::string>* out);
  // {"id": bias, ...} with biases in [-100, 100] and at most 1024 entries.
  bool ReadLogitBias(std::string_view name, std::vector<std::pair<TokenId, float>>* out);
  // An array of token ids in [0, vocab_size).
  bool ReadTokens(std::string_view name, uint32_t vocab_size, std::vector<TokenId>* out);
  // A string, an array of strings, of token ids, or of arrays of token ids; at most `max_count`.
  bool ReadPrompts(std::string_view name, uint32_t vocab_size, size_t max_count,
                   std::vector<PromptInput>* out);
  // The bool inside an object: {"stream_options": {"include_usage": true}}.
  bool ReadBoolIn(std::string_view object, std::string_view name, bool* out);
  // The "type" of an object such as response_format; true when `out` was set.
  bool ReadTypeOf(std::string_view object, std::string* out);

  // The field, whatever it is; nullptr when it is absent.
  const jinja::Value* ReadValue(std::string_view name) const { return FindUnlessFailed(name); }
  // The field if it is an array or an object; nullptr when it is absent or wrong.
  const jinja::Value* ReadArray(std::string_view name);
  const jinja::Value* ReadObject(std::string_view name);

 private:
  const jinja::Value* Find(std::string_view name) const;
  // The field as FindMember finds it, or nullptr after an error.
  const jinja::Value* FindUnlessFailed(std::string_view name) const;

  jinja::Value body_;
  std::optional<ApiError> error_;
};

}  // namespace kvasir

#endif  // KVASIR_API_PROTOCOLS_REQUEST_FIELDS_H_
