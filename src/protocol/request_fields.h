// RequestFields: the JSON object of a request body, read field by field with a type and a range
// for each.
//
// The body is parsed once, into the values that chat templates read, so messages and tools go on
// from here as they are. The first thing that is wrong becomes error(), naming the field; reads
// after it do nothing. A field that is absent or null leaves its output as it was. If a key comes
// twice, the last one counts. A name may be a path into objects, such as "metadata.user_id". A read with a type
// refuses anything but objects on its way.
// The reads leave marks, so that Ignored() can name the fields that nothing has read.
// The HTTP server limits the size of a body. Thread: one.
#ifndef KVASIR_PROTOCOL_REQUEST_FIELDS_H_
#define KVASIR_PROTOCOL_REQUEST_FIELDS_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/ids.h"
#include "base/status.h"
#include "protocol/error.h"
#include "protocol/ignored_field.h"
#include "text/chat/members.h"
#include "text/jinja/value.h"

namespace kvasir {

// One prompt of a completion request.
struct PromptInput {
  std::string text;
  std::vector<TokenId> tokens;
  bool is_tokens = false;
};

class FieldRules;

class RequestFields {
 public:
  // A body that is not a JSON object, or one that ParseJson refuses, gives an object without fields
  // whose error() says why.
  explicit RequestFields(std::string_view body);
  // Also refuses what the table of decisions (field_table.h) refuses in this kind of request.
  RequestFields(std::string_view body, std::string_view kind);
  // The same for the result of ParseJson.
  static RequestFields Parsed(StatusOr<jinja::Value> body, std::string_view kind);
  // An object inside another request. REQUIRES: it is an object.
  static RequestFields Within(jinja::Value object);

  const jinja::Value& body() const { return body_; }
  const std::optional<ApiError>& error() const { return error_; }
  void Fail(std::optional<ApiError> error);  // Kept if it is the first.

  // Calls `read` with the members of the object `name` as the fields. It may be absent.
  void Inside(std::string_view name, const std::function<void()>& read);
  void Ignore(std::string_view name, std::string reason);  // If the field is present.
  // The field has had its effect, though by way of body().
  void Accept(std::string_view name) const { Find(name); }
  // The fields that are not null and were ignored or never read, in the order of the body, and cut
  // to a few hundred short names. Members of an object count if it was read by paths only.
  std::vector<IgnoredField> Ignored() const;

  // These two do not count as reads.
  bool Has(std::string_view name) const;  // Present and not null.
  bool IsString(std::string_view name) const;
  // Absent, null, false, 0, "", [] or {}: the ways to say that a feature is not wanted. A field that is
  // off counts as read.
  bool IsOff(std::string_view name) const;

  bool ReadBool(std::string_view name, bool* out);
  bool ReadString(std::string_view name, size_t max_bytes, std::string* out);
  // Whole numbers, also written as 16.0. True when `out` was set.
  bool ReadInteger(std::string_view name, int64_t low, int64_t high, int64_t* out);
  // Any signed or unsigned 64-bit integer. A negative one counts as 2^64 more.
  bool ReadBits64(std::string_view name, uint64_t* out);
  bool ReadNumber(std::string_view name, double low, double high, double* out);
  // A string or an array of at most `max_count` strings. An empty one is an error, or is skipped.
  bool ReadStrings(std::string_view name, size_t max_count, std::vector<std::string>* out,
                   bool skips_empty = false);
  // An array of token ids in [0, vocab_size).
  bool ReadTokens(std::string_view name, uint32_t vocab_size, std::vector<TokenId>* out);
  // A string, an array of strings, of token ids, or of arrays of token ids; at most `max_count`.
  bool ReadPrompts(std::string_view name, uint32_t vocab_size, size_t max_count,
                   std::vector<PromptInput>* out);
  // The "type" of an object such as response_format; true when `out` was set.
  bool ReadTypeOf(std::string_view object, std::string* out);

  // The field, whatever it is; nullptr when it is absent.
  const jinja::Value* ReadValue(std::string_view name) const { return FindUnlessFailed(name); }
  // The field if it is an array or an object; nullptr when it is absent or wrong.
  const jinja::Value* ReadArray(std::string_view name);
  const jinja::Value* ReadObject(std::string_view name);

 private:
  struct Mark {
    const jinja::Value* value;
    bool whole;               // Otherwise a path has led through it.
    std::string reason = {};  // Not empty: why it is ignored.
  };

  RequestFields() = default;
  void SetBody(StatusOr<jinja::Value> parsed);
  void SetKind(std::string_view kind);
  const jinja::Value* Peek(std::string_view name) const;  // Leaves no mark.
  const jinja::Value* Find(std::string_view name) const;
  void AddIgnored(const jinja::Value& object, const std::string& path,
                  std::vector<IgnoredField>* out) const;
  // The field as FindMember finds it, or nullptr after an error.
  const jinja::Value* FindUnlessFailed(std::string_view name) const;
  // The same, but it is an error if the path leads through something that is no object.
  const jinja::Value* FindInObjects(std::string_view name);

  jinja::Value body_;
  const jinja::Value* inside_ = nullptr;  // Takes the place of the body.
  const FieldRules* rules_ = nullptr;
  std::optional<ApiError> error_;
  mutable std::vector<Mark> marks_;
};

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_REQUEST_FIELDS_H_
