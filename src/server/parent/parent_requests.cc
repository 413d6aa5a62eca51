#include "server/parent/parent_requests.h"

#include <algorithm>
#include <chrono>
#include <nlohmann/json.hpp>
#include <utility>

#include "api/cache/owned_roots.h"
#include "base/unix_time.h"
#include "door/clear_checks.h"
#include "protocol/cache/kv_schema.h"
#include "protocol/responses/responses.h"
#include "route/error_reply.h"
#include "wire/body_fields.h"
#include "wire/fields.h"

namespace kvasir {
namespace {

// Returns a function that adds one model's part to `reply`, and sends that with the last part.
auto JoinClearReplies(const ResponseCall& call, const std::shared_ptr<Json>& reply,
                      size_t part_count) {
  return [call, reply, awaited = std::make_shared<size_t>(part_count)](const std::string& model,
                                                                       const Json& part) {
    (*reply)["blocks"] = reply->value("blocks", uint64_t{0}) + part.value("blocks", uint64_t{0});
    Json& places = (*reply)["not_reached"];
    for (Json place : part["not_reached"]) {
      if (!model.empty()) place["server"] = model;
      if (std::count(places.begin(), places.end(), place) == 0) places.push_back(place);
    }
    if (--*awaited == 0) call.reply(200, DumpJson(*reply));
  };
}

std::shared_ptr<Json> EmptyClearReply() {
  return std::make_shared<Json>(
      Json{{"object", "kv.clear"}, {"blocks", 0}, {"not_reached", Json::array()}});
}

}  // namespace

// The door logs and counts each request.
ResponseCall ParentRequests::CallOf(const std::shared_ptr<HttpExchange>& exchange,
                                    uint32_t tenant) {
  const auto reply = [exchange](int status, std::string body) {
    exchange->Reply(status, "application/json", std::move(body));
  };
  const auto fail = [exchange](const ApiError& error) { ReplyRouteError(*exchange, error); };
  ResponseCall call = {*shelf_, *keys_, tenant, exchange, reply, fail};
  call.ask_models = [this, call](const ModelsQuestion& question, const OnAnswer& done) {
    AskModels(call, question, host_->Engines(), done);
  };
  call.models_keep_responses = models_keep_responses_;
  call.may_have_old_blocks = UnixTimeUs() < old_blocks_until_;
  return call;
}

void ParentRequests::Handle(const std::shared_ptr<HttpExchange>& exchange, RoutedRequest& routed,
                            const std::function<void()>& relay) {
  const HttpRequest& request = exchange->request();
  const bool clears = request.path == "/v1/kv/clear";
  if (!clears && &ProtocolOf(request.path) != &kResponsesProtocol) return relay();
  const ResponseCall call = CallOf(exchange, routed.tenant);
  const std::string account = keys_->SaltOf(call.tenant, "");
  if (clears || request.method == "DELETE") read_.BeginErasure(exchange, account);
  if (clears) return Clear(call, routed.prompt_access);
  if (request.method == "DELETE") return call.Delete();
  if (request.method != "POST") return call.Get();
  if (!request.path_parameter.empty()) return call.RefusePath();
  const std::optional<BodyFields>& fields = routed.fields;
  if (!fields.has_value() || fields->previous_response_id.empty()) return relay();
  const std::string salt = fields->cache_salt.value_or("");
  // `relay` keeps `routed` alive.
  call.FetchOld(fields->previous_response_id, salt, [=, this, &routed](const RecordResult& found) {
    if (const auto error = KeepPreviousModel(found, &routed)) return call.fail(*error);
    read_.Keep(exchange, account, keys_->SaltOf(call.tenant, salt), found);
    relay();
  });
}

std::optional<ApiError> ParentRequests::KeepPreviousModel(const RecordResult& found,
                                                          RoutedRequest* routed) const {
  std::optional<BodyFields>& fields = routed->fields;
  if (!fields.has_value() || !fields->model.empty()) return std::nullopt;
  const auto record = found.texts.find(fields->previous_response_id);
  if (record == found.texts.end()) return std::nullopt;
  fields->model = UnquotedMember(ResponseOfRecord(record->second), "model");
  if (host_->FindNamed(host_->ModelOf(fields->model, routed->prompt_access)).has_value())
    return std::nullopt;
  return PreviousModelNotFound(fields->model);
}

HttpHeaders ParentRequests::HeadersFor(const ResponseCall& call) const {
  return keys_->HeadersForChild(call.request(),
                                keys_->empty() ? std::nullopt : std::optional(call.tenant));
}

void ParentRequests::Clear(const ResponseCall& call, const PromptAccess& access) {
  KvClearRequest request;
  if (const auto error = ParseKvClearRequest(call.request().body, call.request().query, &request))
    return call.fail(*error);
  const std::optional<uint32_t> named = request.model.empty() ? 0 : host_->FindNamed(request.model);
  const bool may_clear_prompts = MayClearPrompts(*keys_, call.tenant, call.request());
  const NamedPrompts::Prompt prompt = host_->prompts().Find(request.model);
  if (prompt != nullptr && (may_clear_prompts || access.Allows(prompt->key_group)))
    return ClearPrompt(call, prompt->name, request);
  if (!named.has_value() && may_clear_prompts && stored_prompts_.Has(request.model))
    return ClearPrompt(call, request.model, request);
  if (!named.has_value() || IsForPromptOnly(call.request()))
    return call.fail(ModelNotFound(Excerpt(request.model)));
  if (const auto error = RefuseClearOfPart(host_->Entries(/*for_router=*/true), request.model))
    return call.fail(*error);
  // A name that has become another model's alias still has the data of its former model.
  std::vector<uint32_t> engines = host_->Engines();
  const bool is_for_all = request.model.empty();
  std::erase_if(engines, [&](uint32_t engine) {
    return !is_for_all && engine != *named && host_->name(engine) != request.model;
  });
  const size_t part_count = engines.size() + (is_for_all ? 1 : engines.size());
  const std::shared_ptr<Json> reply = EmptyClearReply();
  if (request.all_salts) (*reply)["all_salts"] = true;
  if (!request.key.empty()) {
    (*reply)["key"] = request.key;
    (*reply)["key_works"] = keys_->account(call.tenant).has_working_key;
  }
  const auto add = JoinClearReplies(call, reply, part_count);
  const auto add_responses = [add](const Json& places) { add("", {{"not_reached", places}}); };
  if (is_for_all) call.Clear(request, add_responses);
  const KeyGroup key_group = keys_->KeyGroupOf(call.tenant, call.request());
  for (const uint32_t engine : engines) {
    if (!is_for_all) {
      request.model = host_->name(engine);
      call.Clear(request, add_responses);
    }
    HttpClientRequest sent = {"POST", "/v1/kv/clear", HeadersFor(call),
                              DumpJson({{"model", request.model},
                                        {"cache_salt", request.cache_salt},
                                        {"all_salts", request.all_salts}})};
    if (const std::string* time = call.request().headers.Find(kClearTimeField))
      sent.headers.Add(kClearTimeField, *time);
    clears_.Add({engine, call.tenant, sent, ClearOrderOf(call, key_group, request, request.model),
                 std::bind_front(add, host_->name(engine))});
  }
}

// Every model is asked, because the prompt may once have been another's.
void ParentRequests::ClearPrompt(const ResponseCall& call, const std::string& prompt,
                                 const KvClearRequest& request) {
  const bool may_clear = MayClearPrompts(*keys_, call.tenant, call.request());
  if (const auto error = CheckClearOfPrompt(prompt, host_->prompts(), request, may_clear))
    return call.fail(*error);
  const std::vector<uint32_t> engines = host_->Engines();
  const auto add = JoinClearReplies(call, EmptyClearReply(), engines.size() + 1);
  HttpClientRequest sent = {"POST", "/v1/kv/clear", HeadersFor(call),
                            DumpJson({{"model", prompt}})};
  sent.headers.Add(kPromptsField, "1");
  for (const uint32_t engine : engines)
    clears_.Add({engine, call.tenant, sent, KvClearOrder::OfPrompt(prompt),
                 std::bind_front(add, host_->name(engine))});
  add("", {{"not_reached", Json::array()}});  // There may be no model.
}

void ParentRequests::AskModels(const ResponseCall& call, const ModelsQuestion& question,
                               std::vector<uint32_t> engines, const OnAnswer& done) {
  std::erase_if(engines,
                [&](uint32_t engine) { return !question.may_wake && !host_->is_ready(engine); });
  if (engines.empty()) return done(404, "");
  const uint32_t engine = engines.front();
  engines.erase(engines.begin());
  HttpClientRequest request = {
      question.method, "/v1/responses/" + question.id + "?cache_salt=", HeadersFor(call), ""};
  for (const unsigned char byte : question.cache_salt)
    request.target += fmt::format("%{:02x}", byte);
  // The others are asked after a failure too, but then "not found" is not certain.
  const auto go_on = [=, this](const std::optional<ApiError>& doubt) {
    AskModels(call, question, engines, [done, doubt](int status, const std::string& body) {
      status == 404 && doubt.has_value() ? done(doubt->status, FormatError(*doubt))
                                         : done(status, body);
    });
  };
  const auto ask = [=, this](const std::shared_ptr<ModelTicket>& ticket) {
    host_->fleet().Ask(
        engine, request, "", std::chrono::seconds(30),
        [ticket, go_on, done](const StatusOr<HttpResponse>& response) {
          if (!response.ok())
            return go_on(NotAvailable("A model's server does not answer; try again later"));
          response->status == 404 ? go_on(std::nullopt) : done(response->status, response->body);
        });
  };
  if (!question.may_wake) return ask(nullptr);
  RoutedRequest asker;
  asker.tenant = call.tenant;
  if (call.request().method != "POST") asker.load_meter = keys_->account(call.tenant).meter;
  const std::shared_ptr<ModelTicket> ticket = host_->Enter(engine, /*is_use=*/false, &asker);
  ticket->then = [ticket, ask, go_on] { ticket->ready ? ask(ticket) : go_on(ticket->error); };
}

}  // namespace kvasir
