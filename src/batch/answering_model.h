// AnsweringModel: the model that a server uses for a name. A server with one model answers any name,
// so the rows alone would not keep two models' results out of one file. A value.
#ifndef KVASIR_BATCH_ANSWERING_MODEL_H_
#define KVASIR_BATCH_ANSWERING_MODEL_H_

#include <map>
#include <string>
#include <string_view>

#include "base/json.h"
#include "base/status.h"

namespace kvasir {

// Members that are not known are empty. Routers and sleeping models do not list their weights.
// Where both sides have a tag of their answers, only the tags count. Releases before 0.9.0 have none.
struct AnsweringModel {
  // `list` is the reply to a router's GET /v1/models.
  static AnsweringModel In(const Json& list, std::string_view name);
  // `body` answers a row with that name. Only chats and completions show weights, and fewer digits.
  static AnsweringModel OfReply(std::string_view body, std::string_view name);

  // `tags` is the kModelField of the reply to a request with this BatchRow::lora; it may be empty.
  void SetTags(std::string_view tags, std::string_view lora);
  // `tags` is the kDocumentField of a successful reply; it may be empty.
  void SetDocument(std::string_view tags);

  // kInvalidArgument if `served` is known to be another model than this one.
  Status CheckIs(const AnsweringModel& served) const;
  // Takes over what only `same` knows.
  void Learn(const AnsweringModel& same);

  std::string name;
  std::string weights;
  bool is_loaded = true;
  std::string answers = {};
  std::map<std::string, std::string> adapters = {};  // Their tags, by BatchRow::lora.
  std::map<std::string, std::string> documents =
      {};  // A library's: the texts' tags, by the names'.
};

}  // namespace kvasir

#endif  // KVASIR_BATCH_ANSWERING_MODEL_H_
