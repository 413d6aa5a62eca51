// The form in which a response is stored, and the history that later requests get from it.
//
// A record has two lines of JSON. The second is the response as its client got it. The first is
//
//   {"version":2,"earlier":[IDS],"input":[ITEMS],"strict_text":true}
//
// with the items of its own request, so each item of a conversation is stored once. IDS are the last
// few responses that it continues, the oldest first, so that a chain is fetched in batches. Version 1
// lists all of them. Records from before 0.14.0 lack "strict_text", and the encodings of their
// attachments are guessed as they were then (protocol/guessed_text.h).
// Thread: pure functions, and values.
#ifndef KVASIR_PROTOCOL_RESPONSES_HISTORY_H_
#define KVASIR_PROTOCOL_RESPONSES_HISTORY_H_

#include <functional>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "protocol/error.h"
#include "text/jinja/value.h"

namespace kvasir {

inline constexpr size_t kMaxEarlierIds = 16;

struct StoredResponse {
  jinja::Value request;   // The record's first line.
  jinja::Value response;  // Its second.

  std::string_view previous() const;  // Empty in the first of a chain.
  jinja::ValueList Items() const;     // Its input, and then its output.
  bool has_strict_text() const;
  std::string_view model() const;  // The name with which its conversation goes on.
};

// nullopt if the record has another version.
std::optional<StoredResponse> ParseStoredResponse(std::string_view record);
inline bool IsOldRecord(std::string_view record) { return record.starts_with(R"({"version":1,)"); }
std::string_view ResponseOfRecord(std::string_view record);
jinja::Value RequestOfRecord(jinja::ValueList earlier_ids, jinja::ValueList input);
StatusOr<TracedText> CompactJson(const jinja::Value& value);
inline std::string RecordOfResponse(std::string_view request, std::string_view response) {
  return fmt::format("{}\n{}", request, response);
}

// Whether a Kvasir server may have given this id to a response.
bool IsResponseId(std::string_view id);
// The id of the item that an item of a request refers to; nullopt if it is no reference.
std::optional<std::string_view> ReferenceOf(const jinja::Value& item);
std::string ResponseOfItem(std::string_view item_id);
// The ids of the responses whose items the input of a request refers to.
std::vector<std::string> ReferredResponses(const jinja::Value& body);

// Whether the body of a request leaves out "model". A value of a wrong type does not.
bool NamesNoModel(const jinja::Value& body);
inline constexpr std::string_view kNoPreviousModel = "previous_model_not_found";
// 400 with that code for such a request, if `model` has written its previous response and is not served to the client.
ApiError PreviousModelNotFound(std::string_view model);

// The stored responses that one request names, as far as they were found.
class ResponseHistory {
 public:
  void Add(std::string id, StoredResponse found);
  const StoredResponse* Find(std::string_view id) const;  // nullptr if it is unknown.
  std::vector<std::string> ids() const;
  size_t size() const { return responses_.size(); }

  // The ids of `previous` and of all responses before it, the oldest first. If one of them is missing,
  // the result is OpenAI's error.
  std::optional<ApiError> Continue(std::string_view previous, jinja::ValueList* ids) const;
  const jinja::Value* FindItem(std::string_view id) const;  // nullptr if it is unknown.

  // The request's body, which was parsed to find the ids. The protocol's reader takes it away.
  std::optional<StatusOr<jinja::Value>> parsed_body;
  // If the request names no model: the model, adapter or named prompt of its previous response.
  std::string kept_model;

 private:
  std::map<std::string, StoredResponse, std::less<>> responses_;
};

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_RESPONSES_HISTORY_H_
