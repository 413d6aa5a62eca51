#include "route/clears.h"

#include <algorithm>
#include <chrono>
#include <nlohmann/json.hpp>
#include <optional>
#include <utility>
#include <vector>

#include "base/counted.h"
#include "base/json.h"
#include "base/json_shape.h"
#include "base/unix_time.h"
#include "door/api_keys.h"
#include "door/clear_checks.h"
#include "protocol/cache/kv_schema.h"
#include "protocol/responses/history.h"
#include "route/error_reply.h"
#include "route/told_client.h"
#include "wire/body_fields.h"
#include "wire/client_mark.h"
#include "wire/fields.h"
#include "wire/frames.h"
#include "wire/router_client.h"
#include "wire/setup_tag.h"

namespace kvasir {
namespace {

constexpr std::chrono::seconds kClearTimeout{15};  // Longer than a server takes for it.
constexpr size_t kMaxMissedOrders = 4096;          // For each engine.

}  // namespace

struct Clears::Result {
  enum class Kind : uint8_t {
    kCleared,
    kOtherModel,
    kRefused,      // The engine refuses the client's key, or an admin's `key`.
    kUnsupported,  // The engine cannot clear.
    kFailed,       // Another attempt may succeed.
  };
  Kind kind;
  std::string text;                      // The engine's reply if it has cleared, else the reason.
  std::optional<ApiError> refusal = {};  // For the client, unless another engine has cleared.

  static Result Of(const StatusOr<HttpResponse>& response, bool deletes, bool names_key) {
    if (!response.ok()) return {Kind::kFailed, std::string(MessageOf(response.status()))};
    const int status = response->status;
    if (status == 200 || (deletes && status == 404)) return {Kind::kCleared, response->body};
    if (status == 429 || status == kMisdirectedRequest || (status >= 500 && status != 501))
      return {Kind::kFailed, fmt::format("it answers with status {}", status)};
    if (!names_key)
      return {Kind::kUnsupported, fmt::format("it cannot clear its cache (status {})", status)};
    const ApiError error = ReadError(status, response->body);
    return {Kind::kRefused, error.message, error};
  }
};

// The reply to a client, as far as the engines have answered.
struct Clears::Summary {
  size_t awaited = 0;
  bool any_cleared = false;
  std::optional<ApiError> refusal;
  uint64_t blocks = 0;
  Json not_reached = Json::array();
  // For an admin's clear: whether the account's key works at the router or at an engine, and whether an
  // engine that checks the key itself has not told.
  bool key_works = false;
  bool is_key_in_doubt = false;

  void AddKeyState(const Result& result) {
    if (result.kind == Result::Kind::kRefused || result.kind == Result::Kind::kOtherModel) return;
    const std::string_view works = MemberText(result.text, "key_works");
    key_works |= works == "true";
    is_key_in_doubt |= works != "true" && works != "false";
  }

  void AddReply(const std::string& server, const std::string& text) {
    any_cleared = true;
    const Json reply = HasSaneShape(text) ? ReadJson(text) : Json();
    if (reply.contains("blocks") && reply["blocks"].is_number_unsigned()) {
      blocks += reply["blocks"].get<uint64_t>();
    }
    if (!reply.contains("not_reached")) return;
    for (const Json& place : reply["not_reached"]) {
      if (!place.is_object()) continue;
      not_reached.push_back({{"server", server}});
      not_reached.back().update(place);
    }
  }
};

void Clears::Handle(const std::shared_ptr<HttpExchange>& exchange, const KvClearRequest& clear,
                    const ApiKeys::Account& owner, bool may_clear_prompts) {
  Order order = {clear, owner.identity, std::string(ShownKey(exchange->request()))};
  if (order.owner.empty() && order.key.empty()) order.owner = order.client_key;
  order.given_at = UnixTimeUs();
  order.key_group = owner.key_group;
  order.key_works = !owner.identity.empty() && owner.has_working_key;
  const RouterClient outer = RouterClientOf(exchange->request());
  order.outer_client = outer.id;
  order.outer_key_group = outer.key_group;
  if (const std::optional<uint64_t> at = NumberIn(exchange->request().headers, kClearTimeField)) {
    order.given_at = static_cast<TimeUs>(std::min(*at, static_cast<uint64_t>(order.given_at)));
    order.is_repeated = true;
  }
  const auto client = PromptLists::Client::Of(exchange->request(), order.key_group);
  prompts_.Resolve(order.model, client, [=, this](const std::optional<ApiError>& error) {
    Order resolved = order;
    resolved.model = fleet_.roster().ListedSpelling(order.model);
    // Only the engines know the prompts whose sections are gone.
    const auto may_be_model = [&](const auto& one) {
      return one.listed && one.MayHave(resolved.model);
    };
    if (may_clear_prompts && !order.model.empty() && (!error.has_value() || error->status == 404) &&
        std::ranges::none_of(fleet_.roster().engines(), may_be_model)) {
      resolved.model = order.model;
      resolved.is_of_prompt = true;
      return SendToAll(resolved, exchange);
    }
    if (error.has_value()) return ReplyRouteError(*exchange, *error);
    const bool may_be_part =
        !resolved.model.empty() &&
        std::ranges::any_of(fleet_.roster().engines(), &EngineRoster::Engine::has_parts);
    if (!may_be_part) return Check(resolved, exchange);
    prompts_.Collect(client, [=, this](const Json& entries) {
      const std::optional<ApiError> refusal = RefuseClearOfPart(entries, resolved.model);
      refusal.has_value() ? ReplyRouteError(*exchange, *refusal) : Check(resolved, exchange);
    });
  });
}

// A wrong name must not clear another model.
void Clears::Check(const Order& order, const std::shared_ptr<HttpExchange>& exchange) {
  const std::vector<EngineRoster::Engine>& engines = fleet_.roster().engines();
  const auto may_have = [&](const auto& one) { return one.listed && one.MayHave(order.model); };
  if (!order.model.empty() && std::ranges::any_of(engines, &EngineRoster::Engine::listed) &&
      std::ranges::none_of(engines, may_have)) {
    const std::string name = Excerpt(order.model);
    return ReplyRouteError(*exchange,
                           prompts_.exist() ? ModelOrPromptNotFound(name) : ModelNotFound(name));
  }
  SendToAll(order, exchange);
}

void Clears::KeepDeletion(const HttpRequest& request, const std::string& id) {
  KvListRequest salted;
  if (!IsResponseId(id) || ParseKvListRequest(request.query, &salted).has_value()) return;
  Order order;
  order.client_key = ShownKey(request);
  order.owner = fleet_.IdentityOf(order.client_key);
  order.outer_client = RouterClientOf(request).id;
  order.cache_salt = salted.cache_salt;
  order.response_id = id;
  order.query = request.query;
  for (uint32_t engine = 0; engine < fleet_.size(); ++engine) Keep(engine, order);
}

void Clears::SendToAll(const Order& order, const std::shared_ptr<HttpExchange>& exchange) {
  std::vector<uint32_t> engines;
  for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
    const EngineRoster::Engine& state = fleet_.state(engine);
    if (!state.listed) {
      Keep(engine, order);
    } else if (order.model.empty() || order.is_of_prompt || state.MayHave(order.model)) {
      engines.push_back(engine);
    }
  }
  if (engines.empty()) return ReplyRouteError(*exchange, NoServerAnswers());
  const auto summary = std::make_shared<Summary>();
  summary->awaited = engines.size();
  summary->key_works = order.key_works;
  for (const uint32_t engine : engines) {
    const std::string server = fleet_.url(engine);
    Send(engine, order, [=, this](const Result& result) {
      const bool tells_more =
          result.kind != Result::Kind::kOtherModel || !summary->refusal.has_value();
      if (result.refusal.has_value() && tells_more) summary->refusal = result.refusal;
      if (FindsKeyItself(engine, order)) summary->AddKeyState(result);
      if (result.kind == Result::Kind::kCleared) {
        summary->AddReply(server, result.text);
      } else if (result.kind != Result::Kind::kOtherModel) {
        if (result.kind == Result::Kind::kFailed) Keep(engine, order);
        // A kept order is lost if this router restarts, or if the client's key is removed.
        summary->not_reached.push_back(
            {{"server", server}, {"reason", result.text}, {"will_retry", false}});
      }
      if (--summary->awaited > 0) return;
      // An engine that has not answered may have the prompt.
      const bool is_in_doubt = summary->refusal.has_value() && order.is_of_prompt &&
                               summary->refusal->status == 404 && !summary->not_reached.empty();
      if (summary->refusal.has_value() && !summary->any_cleared && !is_in_doubt)
        return ReplyRouteError(*exchange, *summary->refusal);
      Json reply = {{"object", "kv.clear"},
                    {"blocks", summary->blocks},
                    {"not_reached", summary->not_reached}};
      if (order.all_salts) reply["all_salts"] = true;
      if (!order.key.empty()) {
        const bool is_known = summary->key_works || !summary->is_key_in_doubt;
        reply["key"] = order.key;
        reply["key_works"] = is_known ? Json(summary->key_works) : Json();
      }
      exchange->Reply(200, "application/json", DumpJson(reply));
    });
  }
}

// The list comes first, because it decides whether the engine is concerned and needs a mark.
void Clears::Send(uint32_t engine, const Order& order, const OnResult& done) {
  lists_.Ask(engine, order.client_key, [=, this](ModelLists::Outcome outcome) {
    if (outcome == ModelLists::Outcome::kFailed) {
      return done({Result::Kind::kFailed, "it does not answer"});
    }
    if (outcome == ModelLists::Outcome::kRefused) {
      const bool is_clients = fleet_.engine(engine).address.key.empty();
      if (!is_clients) return done({Result::Kind::kFailed, "it refuses the key"});
      return done({Result::Kind::kRefused, "it refuses the key", InvalidApiKey()});
    }
    if (order.is_of_prompt) return PostForPrompt(engine, order, done);
    if (!order.model.empty() && !fleet_.state(engine).MayHave(order.model)) {
      return done({Result::Kind::kOtherModel, ""});
    }
    if (!FindsKeyItself(engine, order)) return Post(engine, order, done);
    // The router's own key must not lend its rights to a client that no one has checked.
    if (!fleet_.engine(engine).address.key.empty())
      return done({Result::Kind::kRefused, "neither it nor the router checks the client's key",
                   OnlyForAdmins()});
    if (!fleet_.engine(engine).traits.is_kvasir)
      return done({Result::Kind::kUnsupported, "it is not Kvasir, and does not know 'key'"});
    Post(engine, order, done);
  });
}

// Whether an admin's `key` must be passed on. Otherwise the router sends what that key's own clear would be.
bool Clears::FindsKeyItself(uint32_t engine, const Order& order) const {
  if (order.key.empty()) return false;
  const KeyArrangement keys = fleet_.KeysOf(engine);
  return order.owner.empty() || (keys.engine_key.empty() && !keys.NeedsMark(order.owner));
}

void Clears::Post(uint32_t engine, const Order& order, const OnResult& done) {
  const bool names_key = FindsKeyItself(engine, order);
  const std::string& owners_key = order.key.empty() ? order.client_key : order.owner;
  const bool marked = fleet_.NeedsMark(engine, owners_key);
  const std::string mark = ClientMark(order.owner, order.cache_salt);
  const std::string& tag = fleet_.engine(engine).traits.setup_tag;
  HttpClientRequest request = {"POST", "/v1/kv/clear", {}, ""};
  request.headers.Add("Content-Type", "application/json");
  if (!tag.empty()) request.headers.Add(kSetupField, tag);
  const RouterClient outer = {order.outer_client, "", order.outer_key_group};
  const ToldClient client =
      ToldClient::For(fleet_, engine, owners_key, outer, /*name=*/"", order.key_group);
  client.AddTo(&request.headers);
  if (order.is_repeated) request.headers.Add(kClearTimeField, std::to_string(order.given_at));
  Json body = {{"cache_salt", marked ? mark : order.cache_salt}};
  if (names_key) body["key"] = order.key;
  // Another engine may not tell a router's clients apart, and would clear them all.
  const bool spares_others =
      client.field.empty() || !tag.empty() || fleet_.engine(engine).traits.is_kvasir;
  if (order.all_salts && !client.is_shared && spares_others) body["all_salts"] = true;
  const char* const why_one_salt =
      client.is_shared
          ? "to clear all salts, the outer router's key needs role=router at the inner router"
          : "it cannot clear all salts";
  if (!order.model.empty()) body["model"] = order.model;
  request.body = DumpJson(body);
  const bool deletes = !order.response_id.empty();
  if (deletes) {
    request = {"DELETE",
               fmt::format("/v1/responses/{}?{}", order.response_id,
                           marked ? "cache_salt=" + mark : order.query),
               request.headers, ""};
  }
  const auto on_end = [done, deletes, names_key, why_one_salt,
                       all_salts = order.all_salts](const StatusOr<HttpResponse>& response) {
    Result result = Result::Of(response, deletes, names_key);
    if (result.kind == Result::Kind::kCleared && all_salts &&
        result.text.find("\"all_salts\"") == std::string::npos)
      result = {Result::Kind::kUnsupported, why_one_salt};
    done(result);
  };
  fleet_.Ask(engine, request, fleet_.KeyFor(engine, order.client_key), kClearTimeout, on_end);
}

void Clears::PostForPrompt(uint32_t engine, const Order& order, const OnResult& done) {
  const Result unknown = {Result::Kind::kOtherModel, "", ModelNotFound(Excerpt(order.model))};
  const Fleet::Engine& known = fleet_.engine(engine);
  // The router's own key must not lend its rights to a client that no one has checked.
  const bool would_lend = fleet_.options().api_keys.empty() && !known.address.key.empty();
  if (would_lend && fleet_.state(engine).prompts.contains(order.model))
    return done({Result::Kind::kRefused, "neither it nor the router checks the client's key",
                 OnlyAdminsClearPrompts(order.model)});
  if (!known.traits.is_kvasir || would_lend) return done(unknown);
  HttpClientRequest request = {
      "POST", "/v1/kv/clear", {{"Content-Type", "application/json"}, {kPromptsField, "1"}}, ""};
  Json body = {{"model", order.model}};
  if (!order.key.empty()) body["key"] = order.key;
  request.body = DumpJson(body);
  const auto on_end = [done, unknown](const StatusOr<HttpResponse>& response) {
    const bool is_unknown = response.ok() && response->status == 404;
    done(is_unknown ? unknown : Result::Of(response, /*deletes=*/false, /*names_key=*/true));
  };
  fleet_.Ask(engine, request, fleet_.KeyFor(engine, order.client_key), kClearTimeout, on_end);
}

void Clears::Keep(uint32_t engine, const Order& order) {
  std::set<Order>& orders = missed_[engine].orders;
  if (const auto kept = orders.find(order); kept != orders.end()) {
    kept->given_at = std::max(kept->given_at, order.given_at);
    return;
  }
  // Each kind has its own bound, so that deletions leave room for clears.
  const bool deletes = !order.response_id.empty();
  size_t& deletion_count = missed_[engine].deletion_count;
  const size_t count = deletes ? deletion_count : orders.size() - deletion_count;
  if (count >= kMaxMissedOrders) return;
  orders.insert(order);
  deletion_count += deletes ? 1 : 0;
  if (count + 1 == kMaxMissedOrders) {
    fleet_.options().log(fmt::format("{} has missed {} {}; further ones are not kept for it",
                                     fleet_.url(engine), kMaxMissedOrders,
                                     deletes ? "deletions" : "clears"));
  }
}

void Clears::SendMissed(uint32_t engine) {
  Missed& missed = missed_[engine];
  if (missed.orders.empty() || std::exchange(missed.sending, true)) return;
  Order order = *missed.orders.begin();
  order.is_repeated = true;
  Send(engine, order, [this, engine, order, &missed](const Result& result) {
    missed.sending = false;
    if (result.kind == Result::Kind::kFailed) return;
    if (missed.orders.find(order)->given_at == order.given_at) missed.orders.erase(order);
    missed.deletion_count -= order.response_id.empty() ? 0U : 1U;
    if (result.kind == Result::Kind::kRefused || result.kind == Result::Kind::kUnsupported) {
      fleet_.options().log(fmt::format(
          "warning: a clear that {} has missed is given up, because {}; the data may remain "
          "there, so repeat the request once the server accepts it",
          fleet_.url(engine), result.text));
    }
    SendMissed(engine);
  });
}

void Clears::LogMissed() const {
  for (const auto& [engine, missed] : missed_) {
    if (missed.orders.empty() || !fleet_.state(engine).listed) continue;
    fleet_.options().log(fmt::format(
        "warning: {} has missed {}, which this router will not retry; clear again when it is back",
        fleet_.url(engine), Counted(missed.orders.size(), "clear")));
  }
}

bool Clears::HasMissed(uint32_t engine, const std::string& client_key) const {
  if (missed_count(engine) == 0 || !missed_.at(engine).orders.begin()->response_id.empty())
    return false;
  if (!fleet_.KeysOf(engine).TellsClientsApart()) return true;
  const std::set<Order>& orders = missed_.at(engine).orders;
  // An order without an owner may be about any client.
  for (const std::string& owner : {std::string(fleet_.IdentityOf(client_key)), std::string()}) {
    for (auto order = orders.lower_bound({{}, owner});
         order != orders.end() && order->owner == owner; ++order) {
      if (order->response_id.empty() && (!owner.empty() || !order->key.empty())) return true;
    }
  }
  return false;
}

size_t Clears::missed_count(uint32_t engine) const {
  const auto missed = missed_.find(engine);
  return missed == missed_.end() ? 0 : missed->second.orders.size();
}

}  // namespace kvasir
