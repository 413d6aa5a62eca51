// ApiCall: one request that has passed the checks of its route, and the ways to answer it.
//
// Every reply is counted and logged here. A handler that replies later keeps a copy.
// Thread: the exchange's strand.
#ifndef KVASIR_API_CALL_H_
#define KVASIR_API_CALL_H_

#include <cstdint>
#include <ctime>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "api/served_model.h"
#include "api/service.h"
#include "base/clock.h"
#include "base/stop_check.h"
#include "door/request_log.h"
#include "door/routes.h"
#include "http/server.h"
#include "protocol/error.h"
#include "request/clear_generation.h"

namespace kvasir {

struct BegunAnswer;
struct NamedDocuments;

struct ApiCall {
  ApiService& service;
  const ApiRoute& route;
  std::shared_ptr<HttpExchange> exchange;
  std::shared_ptr<const ServedModel> model;  // nullptr only on routes with kWhileLoading.
  uint32_t tenant = 0;                       // The number of the request's key; 0 if it has none.
  std::string key_name = {};  // From ApiService::KeyNameOf; empty if its key is wrong.
  size_t body_bytes = exchange->request().body.size();  // Handlers take the body away.
  ResponseHistory* history = nullptr;                   // For use while the handler runs.
  std::tm local_time = {};                              // For the chat template.
  TimeUs renewed_at = 0;  // The Unix time at which it has renewed its stored conversation.
  // Set if the request continues the answer of another server (handover/bookmarks.h).
  std::shared_ptr<const BegunAnswer> begun = nullptr;
  // What is kept if the client leaves; null unless the request is a POST. It has bookmarks while a
  // retry has not begun, and Fail puts these back.
  std::shared_ptr<AbandonedAnswer> retry = nullptr;
  std::shared_ptr<const FetchedImages> fetched = nullptr;  // Hold adds their bytes.
  // The key's place while images are fetched. The reply or the start of generation ends it.
  std::shared_ptr<KeyUse> fetch_use = nullptr;
  ClearGeneration generation = {};  // Set if the request waits before it is submitted.
  KeyGroup key_group = {};          // As of its arrival, even if the key file is reloaded.
  AdapterChoice adapter = {};       // `model` has its tokenizer, template and sampling.
  NamedPrompts::Prompt named_prompt = nullptr;  // The one that the request names as its model.
  std::shared_ptr<const NamedDocuments> documents = nullptr;  // Set if that is a library.

  const HttpRequest& request() const { return exchange->request(); }
  // The request's body without the bookmarks of `begun`. TakeBody leaves it empty.
  std::string_view body() const;
  std::string TakeBody() const;

  // Those of ApiService, which also know the request's named prompt.
  std::optional<ApiError> CheckModelName(const std::string& name) const;
  std::string ReplyName(const std::string& name) const;

  // Whether a router or a parent asks for frames (wire/frames.h), and its key may.
  bool is_from_router() const;
  AnswerScopes ScopesOf(const std::string& cache_salt) const;

  // When the time of the request is over, on the steady clock, or kNever. `timeout_s` is the request's
  // own limit.
  TimeUs Deadline(std::optional<double> timeout_s) const;
  // True after that time, or when the client has left. For use while the handler runs.
  StopCheck stop_check(std::optional<double> timeout_s = {}) const;
  // The model's, with stop_check. REQUIRES: a model.
  SchemaContext schema_context() const;

  // 413 if the body is too large without so many bytes of images. Text takes far more memory than they.
  std::optional<ApiError> CheckBodyBytes(size_t image_bytes) const;

  // HttpExchange::Hold, with the refusal as an error of the API.
  std::optional<ApiError> Hold(size_t bytes) const;

  // 400, because the model cannot serve the route.
  ApiError WrongModel() const;

  void EndFetchUse() const;

  // Replies with 200.
  void Reply(std::string body, std::string_view content_type = "application/json") const;
  // Replies with the error in the form of the route's protocol.
  void Fail(const ApiError& error) const;

  // Only sends what Fail sends.
  void SendError(const ApiError& error) const;
  // For replies that are sent that way or through `exchange`: a record with the times as of now, and the call
  // that counts and logs it.
  RequestRecord RecordOf(int status) const;
  // A retry counts with its `charge`, because its summary has the first attempt's cached tokens.
  void Record(const RequestRecord& record, const TokenCounts& charge = {}) const;
};

}  // namespace kvasir

#endif  // KVASIR_API_CALL_H_
