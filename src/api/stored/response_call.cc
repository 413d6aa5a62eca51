#include "api/stored/response_call.h"

#include <algorithm>
#include <memory>
#include <nlohmann/json.hpp>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include "api/stored/presence.h"
#include "base/json_shape.h"
#include "door/routes.h"
#include "io/url.h"
#include "store/records/record.h"
#include "text/chat/members.h"
#include "text/jinja/json.h"
#include "wire/fields.h"
#include "wire/router_client.h"

namespace kvasir {
namespace {

size_t ParsedBytes(std::string_view json) {
  constexpr size_t kValueBytes = 48;
  return json.size() + kValueBytes * ShapeOfJson(json).values;
}

// Records are named after these strings, so they must stay the same in all releases.
RecordRequest ShelfRequest(const ResponseCall& call, const std::string& cache_salt,
                           RecordRequest::Kind kind, std::vector<std::string> ids = {}) {
  return {kind,
          call.keys.SaltOf(call.tenant, ""),
          call.keys.SaltOf(call.tenant, RouterClientOf(call.request()).id),
          call.keys.SaltOf(call.tenant, cache_salt),
          std::move(ids),
          "",
          call.model};
}

ApiError StoreUnavailable(std::string_view reason) {
  ApiError error =
      NotAvailable(fmt::format("A store of responses is unavailable; try again later: {}", reason));
  error.code = "store_unavailable";
  return error;
}

// Tells a router if no other server can have a response that this one lacks.
void TellAbsence(const ResponseCall& call, const RecordResult& lookup, const std::string& id) {
  const Presence presence = PresenceOf(lookup, id);
  if (presence != Presence::kErased && (presence != Presence::kMissing || !lookup.is_shared))
    return;
  HttpHeaders& headers = call.exchange->reply_headers();
  if (headers.Find(kAbsenceField) == nullptr)
    headers.Add(kAbsenceField, presence == Presence::kErased ? "erased" : "shared");
}

void FailAsUnknown(const ResponseCall& call, const std::string& id) {
  jinja::ValueList ids;
  call.fail(ResponseHistory().Continue(id, &ids).value_or(ApiError()));
}

// Logs and counts a failure.
void PutResponse(const ResponseCall& call, const std::string& cache_salt, const std::string& id,
                 std::string record, std::function<void(const RecordResult&)> then) {
  RecordRequest request = ShelfRequest(call, cache_salt, RecordRequest::Kind::kPut, {id});
  request.text = std::move(record);
  request.used_at = call.renewed_at;
  call.shelf.Run(call.exchange, std::move(request),
                 [call, then = std::move(then)](const RecordResult& result) {
                   for (const UnconfirmedDrop& failure : result.failures) {
                     call.warn(fmt::format("the response to {} was not stored: {}",
                                           call.request().request_id, failure.reason));
                   }
                   if (!result.failures.empty()) call.shelf.CountUnsaved();
                   then(result);
                 });
}

// Fetches some responses of one client, from the shelf or else in the format of release 0.3.0.
// Owned by its open questions. Thread: the exchange's strand.
class ResponseLoad : public std::enable_shared_from_this<ResponseLoad> {
 public:
  // `on_record` may call Want. `on_end` is not called if the load has failed the request.
  using OnRecord = std::function<void(ResponseLoad&, const std::string& id, std::string record)>;
  using OnEnd = std::function<void(const ResponseLoad&)>;

  ResponseLoad(ResponseCall call, std::string cache_salt, OnRecord on_record, OnEnd on_end)
      : call_(std::move(call)),
        salt_(std::move(cache_salt)),
        on_record_(std::move(on_record)),
        on_end_(std::move(on_end)) {}

  void Want(std::string_view id) {
    if (IsResponseId(id) && named_.emplace(id).second) unasked_.emplace_back(id);
  }
  void WantEarlier(const StoredResponse& found) {
    for (const jinja::Value& id : ArrayMember(found.request, "earlier")) {
      if (id.is(jinja::Kind::kString)) Want(id.view());
    }
  }

  // Charges the memory budget with `bytes` more.
  void Hold(size_t bytes) {
    bytes_ += bytes;
    if (error_.has_value()) return;
    if (const auto refusal = call_.exchange->Hold(bytes_)) error_ = ErrorOfHold(*refusal);
  }
  bool wants_any() const { return !unasked_.empty(); }

  void Advance() {
    if (awaited_ > 0) return;
    if (!call_.exchange->connected()) error_ = TimedOut();
    if (doubt_.has_value() && call_.request().method != "DELETE")
      error_ = StoreUnavailable(*doubt_);
    if (error_.has_value()) return call_.fail(*error_);
    if (unasked_.empty()) return on_end_(*this);
    std::vector<std::string> ids;
    for (; !unasked_.empty() && ids.size() < kMaxEarlierIds; unasked_.pop_back())
      ids.push_back(unasked_.back());
    RecordRequest lookup = ShelfRequest(call_, salt_, RecordRequest::Kind::kGet, ids);
    lookup.precedes_deletion = call_.request().method == "DELETE";
    call_.shelf.Run(call_.exchange, std::move(lookup),
                    [self = shared_from_this(), ids](RecordResult result) {
                      self->last_ = std::move(result);
                      for (const std::string& id : ids) self->Take(id);
                      self->Advance();
                    });
  }

  const RecordResult& last() const { return last_; }  // The shelf's answer, without its texts.
  // Why a response may exist that was not found. Only a deletion goes on then.
  const std::optional<std::string>& doubt() const { return doubt_; }

 private:
  void Take(const std::string& id) {
    TellAbsence(call_, last_, id);
    if (const auto found = last_.texts.find(id); found != last_.texts.end()) {
      if (!found->second.empty()) Add(id, std::exchange(found->second, {}));
    } else if (!call_.find_old) {
      Miss();
    } else {
      ++awaited_;
      call_.find_old(salt_, id, last_.cleared_at,
                     [self = shared_from_this(), id](const StatusOr<std::string>& record) {
                       self->TakeOld(id, record);
                     });
    }
  }

  // A child copies the response to the shelf, for the other models. A single server does not, so
  // that no copy outlives a deletion of the block by another server.
  void TakeOld(const std::string& id, const StatusOr<std::string>& record) {
    const auto done = [self = shared_from_this()](const RecordResult& /*copied*/) {
      --self->awaited_;
      self->Advance();
    };
    if (!record.ok()) {
      doubt_ = MessageOf(record.status());
    } else if (record->empty()) {
      Miss();
    } else {
      Add(id, *record);
      if (call_.is_child) return PutResponse(call_, salt_, id, *record, done);
    }
    done({});
  }

  void Miss() {
    if (!last_.failures.empty()) doubt_ = last_.failures.front().reason;
  }

  void Add(const std::string& id, std::string record) {
    // Its text is parsed, and copied into the chat.
    if (call_.request().method == "POST") Hold(record.size() + ParsedBytes(record));
    if (!error_.has_value()) on_record_(*this, id, std::move(record));
  }

  const ResponseCall call_;
  const std::string salt_;
  const OnRecord on_record_;
  const OnEnd on_end_;
  std::set<std::string> named_;
  std::vector<std::string> unasked_;
  RecordResult last_;
  size_t awaited_ = 0;
  size_t bytes_ = 0;
  std::optional<std::string> doubt_;
  std::optional<ApiError> error_;
};

// Counts a use of the responses that a turn has loaded. That comes first, so that the quota does not
// displace them while the answer is generated.
void RenewHistory(const std::string& cache_salt, const std::string& previous,
                  const ResponseHistory& history, ResponseCall* call) {
  jinja::ValueList ids;
  if (history.size() == 0 || history.Continue(previous, &ids).has_value()) return;
  RecordRequest request =
      ShelfRequest(*call, cache_salt, RecordRequest::Kind::kRenew, history.ids());
  request.used_at = call->renewed_at = UnixTimeUs();
  call->shelf.Post(std::move(request));
}

// Whether a parent loads models to look for a response that its shelf lacks.
bool MayWakeModels(const ResponseCall& call, const RecordResult& result) {
  return call.models_keep_responses || (call.may_have_old_blocks && result.cleared_at == 0);
}

// The response that the path of a request names.
struct NamedResponse {
  ResponseCall call;
  std::string id;
  std::string cache_salt;
  Presence presence = Presence::kMissing;
  std::string record = {};  // If it was found.
  std::string doubt = {};

  void FailAsMissing() const {
    ApiError error = BadField(
        "", "Response with id '{}' not found. It was not stored, or was deleted or evicted.", id);
    error.status = 404;
    call.fail(error);
  }

  void PassToModels(bool may_wake) const {
    if (!call.ask_models || !IsResponseId(id)) return FailAsMissing();
    call.ask_models({call.request().method, id, cache_salt, may_wake},
                    [*this](int status, std::string body) {
                      if (status == 404) return FailAsMissing();
                      call.reply(status, std::move(body));
                    });
  }
};

// Calls `then` if the response exists, may exist or was erased, and otherwise replies.
void WithNamedResponse(const ResponseCall& call, void (*then)(const NamedResponse&)) {
  KvListRequest query;
  if (!call.find_old && !call.ask_models) {
    return call.fail(NotAvailable("The model is being loaded"));  // Only it finds old responses.
  }
  if (auto error = ParseKvListRequest(call.request().query, &query)) return call.fail(*error);
  const auto named = std::make_shared<NamedResponse>(
      NamedResponse{call, call.request().path_parameter, query.cache_salt});
  const auto add = [named](ResponseLoad& own, const std::string& id, std::string record) {
    if (id != named->id) return;
    // For FetchOld: reading copies the whole chain.
    if (IsOldRecord(record) && named->call.is_child) {
      if (const auto found = ParseStoredResponse(record)) own.WantEarlier(*found);
    }
    named->record = std::move(record);
  };
  const auto load = std::make_shared<ResponseLoad>(
      call, query.cache_salt, add, [named, then](const ResponseLoad& own) {
        named->doubt = own.doubt().value_or("");
        named->presence = !named->record.empty()    ? Presence::kFound
                          : own.doubt().has_value() ? Presence::kInDoubt
                                                    : PresenceOf(own.last(), named->id);
        if (NeedsTombstone(named->presence)) return then(*named);
        named->PassToModels(MayWakeModels(named->call, own.last()));
      });
  load->Want(named->id);
  load->Advance();
}

void DeleteResponse(const NamedResponse& named) {
  const ResponseCall& call = named.call;
  call.shelf.Run(
      call.exchange, ShelfRequest(call, named.cache_salt, RecordRequest::Kind::kDelete, {named.id}),
      [named](const RecordResult& result) {
        const auto reply = [named, result](const auto&...) {
          const int status = HttpStatusOf(named.presence, result);
          if (status == 404) return named.FailAsMissing();
          if (status != 200) {
            std::string reason =
                result.failures.empty() ? named.doubt : result.failures.front().reason;
            if (!std::ranges::all_of(result.failures, &UnconfirmedDrop::will_retry))
              reason += "; the deletion was not saved, so repeat it";
            return named.call.fail(StoreUnavailable(reason));
          }
          named.call.reply(
              200, fmt::format(R"({{"id":"{}","object":"response","deleted":true}})", named.id));
        };
        const bool is_old = IsOldRecord(named.record);
        const auto& ask = named.call.ask_models;
        if (is_old && ask) {
          ask({"DELETE", named.id, named.cache_salt, /*may_wake=*/true}, reply);
        } else if (named.call.find_old && (is_old || named.record.empty())) {
          named.call.find_old(named.cache_salt, named.id, /*cleared_at=*/kNever, reply);
        } else {
          reply();
        }
      });
}

}  // namespace

void ResponseCall::LoadHistory(
    std::string_view body, bool generates,
    std::function<void(const ResponseCall&, ResponseHistory&)> then) const {
  const auto history = std::make_shared<ResponseHistory>();
  const StatusOr<jinja::Value>& parsed = history->parsed_body.emplace(jinja::ParseJson(body));
  if (!parsed.ok()) return then(*this, *history);
  const std::string previous(StringMember(*parsed, "previous_response_id"));
  // `oldest` walks down the chain as its links arrive. Referred responses bring no chain.
  auto add = [history, oldest = previous](ResponseLoad& own, const std::string& id,
                                          const std::string& record) mutable {
    if (auto found = ParseStoredResponse(record)) history->Add(id, *std::move(found));
    for (size_t steps = history->size(); steps > 0; --steps) {
      const StoredResponse* const link = history->Find(oldest);
      if (link == nullptr) break;
      own.WantEarlier(*link);
      oldest = link->previous();
    }
  };
  const std::string salt(StringMember(*parsed, "cache_salt"));
  const std::vector<std::string> referred = ReferredResponses(*parsed);
  auto end = [=, next = *this, then = std::move(then)](const ResponseLoad&) mutable {
    if (!referred.empty() && history->Find(referred.back()) == nullptr &&
        next.request().headers.Find(kNeedsItemField) != nullptr &&
        next.exchange->reply_headers().Find(kAbsenceField) == nullptr) {
      return FailAsUnknown(next, referred.back());
    }
    if (generates) RenewHistory(salt, previous, *history, &next);
    then(next, *history);
  };
  const auto load = std::make_shared<ResponseLoad>(*this, salt, std::move(add), std::move(end));
  for (const std::string& id : referred) load->Want(id);
  load->Want(previous);
  if (load->wants_any()) load->Hold(ParsedBytes(body));  // It waits with the parsed body.
  load->Advance();
}

void ResponseCall::RefusePath() const {
  const std::string& rest = request().path_parameter;
  const char* const advice = rest.empty() ? "use POST, and \"stream\": true in place of a WebSocket"
                             : rest == "compact" ? "for compaction, ask the model for a summary"
                             : rest.ends_with("/input_items") ? "keep the input items in the client"
                             : rest.ends_with("/cancel")
                                 ? "close the connection to cancel a response"
                                 : "a stored response can only be fetched, continued or deleted";
  ApiError error = BadField("", "{} {} is not supported by this server; {}", request().method,
                            request().path, advice);
  error.code = "unsupported_endpoint";
  if (rest.empty()) {
    error.status = 405;
    exchange->reply_headers().Add("Allow", "POST");
  }
  fail(error);
}

void ResponseCall::Get() const {
  if (const std::string& id = request().path_parameter;
      id.empty() || id.ends_with("/input_items")) {
    return RefusePath();
  }
  if (const std::string stream = QueryValue(request().query, "stream");
      EqualsIgnoreCase(stream, "true") || stream == "1") {
    return fail(UnsupportedField("stream", "streaming a stored response"));
  }
  WithNamedResponse(*this, [](const NamedResponse& named) {
    if (named.record.empty()) return named.FailAsMissing();
    named.call.reply(200, std::string(ResponseOfRecord(named.record)));
  });
}

void ResponseCall::Delete() const { WithNamedResponse(*this, DeleteResponse); }

void ResponseCall::Store(const std::string& cache_salt, const std::string& id, std::string record,
                         std::function<void(bool stored)> then) const {
  // An admin may have erased the account's data meanwhile, and is about to remove its line.
  if (!keys.account(tenant).has_working_key) return then(false);
  PutResponse(
      *this, cache_salt, id, std::move(record),
      [call = *this, cache_salt, id, then = std::move(then)](const RecordResult& result) {
        // A router that has left may have handed the answer over, and another server stores the same id.
        if (!result.may_be_stored || !call.exchange->connected() || call.exchange->Abandoned())
          return then(result.failures.empty());
        call.shelf.Run(call.exchange,
                       ShelfRequest(call, cache_salt, RecordRequest::Kind::kDelete, {id}),
                       [then](const RecordResult& /*deleted*/) { then(false); });
      });
}

void ResponseCall::Clear(const KvClearRequest& order, std::function<void(Json)> then) const {
  RecordRequest clear =
      order.all_salts
          ? ShelfRequest(*this, RouterClientOf(request()).id, RecordRequest::Kind::kClearOwner)
          : ShelfRequest(*this, order.cache_salt, RecordRequest::Kind::kClearScope);
  // A server knows its model's first name. A parent has looked it up.
  if (order.model.empty() || model.empty()) clear.model = order.model;
  if (const std::string* time = request().headers.Find(kClearTimeField)) {
    clear.clears_up_to = ParseRecordTime(*time).value_or(kNever);
  }
  shelf.Run(exchange, std::move(clear), [then = std::move(then)](const RecordResult& result) {
    Json places = Json::array();
    for (const UnconfirmedDrop& failure : result.failures) {
      places.push_back(
          {{"store", failure.address.find("://") == std::string::npos ? "disk" : "remote"},
           {"address", failure.address},
           {"reason", failure.reason},
           {"will_retry", failure.will_retry}});
    }
    then(std::move(places));
  });
}

void ResponseCall::FetchOld(const std::string& id, const std::string& cache_salt,
                            std::function<void(const RecordResult& found)> then) const {
  if (!IsResponseId(id)) return FailAsUnknown(*this, id);
  shelf.Run(exchange, ShelfRequest(*this, cache_salt, RecordRequest::Kind::kGet, {id}),
            [call = *this, id, cache_salt, then = std::move(then)](const RecordResult& result) {
              TellAbsence(call, result, id);
              if (const auto found = result.texts.find(id); found != result.texts.end()) {
                return found->second.empty() ? FailAsUnknown(call, id) : then(result);
              }
              call.ask_models({"GET", id, cache_salt, MayWakeModels(call, result)},
                              [=](int status, const std::string& /*body*/) {
                                if (status != 404) return then({});
                                if (result.failures.empty()) return FailAsUnknown(call, id);
                                call.fail(StoreUnavailable(result.failures.front().reason));
                              });
            });
}

}  // namespace kvasir
