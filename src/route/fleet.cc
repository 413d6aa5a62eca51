#include "route/fleet.h"

#include <algorithm>
#include <map>
#include <optional>
#include <random>
#include <utility>

#include "base/check.h"
#include "wire/frames.h"
#include "wire/setup_tag.h"

namespace kvasir {
namespace {

// Replies to the router's own questions are short. A longer one is given up when its time is over.
constexpr size_t kMaxAskedBytes = 4 << 20;

}  // namespace

bool IsRefusedConnection(const Status& status) { return status.code() == StatusCode::kNotFound; }

ModelState& Fleet::Traits::Of(std::string_view model) {
  for (const auto& [prompt, its_model] : models_of_prompts) {
    const bool has_tag = prompt.find(':') != std::string::npos;
    const bool is_document = model.starts_with(prompt + "/") &&
                             std::ranges::count(models, model, &ModelState::name) == 0;
    if (is_document || IsSameModelName(prompt, model, /*is_ollamas=*/has_tag)) model = its_model;
  }
  auto found = std::ranges::find(models, model, &ModelState::name);
  if (found == models.end())
    found = std::ranges::find(models, OtherSpelling(model), &ModelState::name);
  if (found == models.end()) {
    found = std::ranges::find_if(models, [model](const ModelState& one) {
      return IsSameModelName(one.name, model, /*is_ollamas=*/true);
    });
  }
  if (found == models.end()) {  // A parent also takes a name without its type.
    found = std::ranges::find_if(models, [model](const ModelState& one) {
      return one.has_parent && one.name.substr(0, one.name.rfind(':')) == model;
    });
  }
  if (found == models.end()) found = std::ranges::find(models, "", &ModelState::task);
  return found != models.end() ? *found : models.front();
}

bool Fleet::Traits::Wake(std::string_view model) {
  ModelState& woken = Of(model);
  // Until the next list tells better, it takes the room that was left.
  if (std::exchange(woken.sleeps, false)) {
    for (ModelState& each : models) each.needs_swap = each.sleeps;
  }
  return !woken.is_loaded;
}

Fleet::Fleet(Options options, const Clock& clock)
    : options_(std::move(options)),
      clock_(clock),
      via_(fmt::format("1.1 kvasir-{:08x}", std::random_device()())),
      chooser_(options_.chooser) {
  SetKeys(options_.api_keys);
}

void Fleet::SetKeys(std::vector<KeyEntry> keys) {
  ids_.clear();
  for (const KeyEntry& entry : keys) {
    if (!entry.id.empty()) ids_[entry.key] = entry.id;
  }
  options_.api_keys = std::move(keys);
}

std::string_view Fleet::IdentityOf(std::string_view client_key) const {
  const auto found = ids_.find(client_key);
  return found != ids_.end() ? found->second : client_key;
}

void Fleet::SetEngines(const std::vector<EngineAddress>& addresses) {
  std::vector<std::string> urls;
  std::map<std::string_view, const EngineAddress*> by_url;  // The last entry of an address counts.
  for (const EngineAddress& address : addresses) {
    urls.push_back(address.url.text);
    by_url[address.url.text] = &address;
  }
  for (const uint32_t number : roster_.SetUrls(urls, Now())) {
    KV_CHECK_EQ(chooser_.AddEngine(url(number)), number);
  }
  engines_.resize(roster_.engines().size());
  for (uint32_t number = 0; number < size(); ++number) {
    const auto listed = by_url.find(url(number));
    if (listed == by_url.end() || listed->second->key != engines_[number].address.key) {
      Forget(number);
    }
    if (listed != by_url.end()) engines_[number].address = *listed->second;
  }
}

void Fleet::Forget(uint32_t number) {
  roster_.SetModels(number, std::nullopt);
  engines_[number].traits = {};
  if (engines_[number].load_due_at != kNever) engines_[number].load_due_at = 0;
}

void Fleet::NoteSetup(uint32_t number, const std::string& tag) {
  Traits& traits = engines_[number].traits;
  if (tag == traits.setup_tag) return;
  Forget(number);
  traits.setup_tag = tag;
  traits.is_kvasir = !tag.empty();
  traits.checks_keys = !tag.empty() && !IsTagOfOpenServer(tag);
}

std::optional<std::string> Fleet::FirstModel(const std::string& task) const {
  std::optional<std::string> name;
  for (uint32_t number = 0; number < size(); ++number) {
    if (!engines_[number].first_models.contains(task)) continue;
    name = engines_[number].first_models.at(task);
    if (state(number).listed) break;
  }
  return name;
}

std::string Fleet::ChooseWeights(const std::string& model) {
  std::vector<std::string> served;
  for (uint32_t number = 0; number < size(); ++number) {
    const std::map<std::string, std::string>& weights = engines_[number].weights;
    if (state(number).listed && weights.contains(model)) served.push_back(weights.at(model));
  }
  if (served.empty()) return "";
  std::string& chosen = chosen_weights_[model];
  if (std::ranges::count(served, chosen) > 0) return chosen;
  if (!chosen.empty()) {
    options_.log(fmt::format(
        "warning: no server has the earlier weights of '{}' any more; embed your texts again",
        model));
  }
  chosen = served.front();
  return chosen;
}

std::string Fleet::KvOwnerOf(std::string_view model) const {
  for (const Engine& engine : engines_) {
    const auto found = std::ranges::find(engine.traits.models, model, &ModelState::name);
    if (found != engine.traits.models.end()) return found->kv_owner;
  }
  return "";
}

KeyArrangement Fleet::KeysOf(uint32_t number) const {
  const Engine& engine = engines_[number];
  KeyArrangement keys;
  if (!options_.parent_pass.empty()) return keys;  // Children keep their parent's keys apart.
  keys.router_checks_keys = !options_.api_keys.empty();
  keys.engine_key = IdentityOf(engine.address.key);
  keys.engine_checks_keys = engine.traits.checks_keys;
  // The keys may be checked by a proxy in front of an open server.
  keys.engine_has_cache_for_each_key = engine.traits.is_kvasir && engine.traits.checks_keys &&
                                       !IsTagOfOpenServer(engine.traits.setup_tag);
  return keys;
}

bool Fleet::NeedsMark(uint32_t number, std::string_view client_key) const {
  return KeysOf(number).NeedsMark(IdentityOf(client_key));
}

std::string Fleet::KeyFor(uint32_t number, std::string_view client_key) const {
  const std::string& own = engines_[number].address.key;
  return own.empty() ? std::string(client_key) : own;
}

void Fleet::Ask(uint32_t number, const HttpClientRequest& request, const std::string& key,
                std::chrono::milliseconds timeout, const OnEnd& on_end) {
  const Url& address = engines_[number].address.url;
  HttpClientRequest sent = request;
  sent.target = address.path + request.target;
  Sign(&sent.headers);
  sent.headers.Add(kRouterField, "0");
  if (!key.empty()) sent.headers.Add("Authorization", "Bearer " + key);
  const auto body = std::make_shared<std::string>();
  HttpCallEvents events;
  events.on_head = [](const HttpResponse&) {};
  events.on_body = [body](const HttpResponse&, std::string_view piece) {
    body->append(piece);
    return body->size() <= kMaxAskedBytes;
  };
  events.on_end = [=, this](StatusOr<HttpResponse> response) {
    if (response.status().code() == StatusCode::kAborted) {
      return Ask(number, request, key, timeout, on_end);
    }
    if (response.ok() && !body->empty()) response->body = std::move(*body);
    on_end(response);
  };
  upstream_->Send(address, sent, std::move(events), timeout);
}

void Fleet::Get(uint32_t number, const std::string& path, const std::string& key,
                const OnEnd& on_end) {
  HttpClientRequest request;
  request.target = path;
  Ask(number, request, key, options_.check_timeout, on_end);
}

void Fleet::Sign(HttpHeaders* headers) const {
  headers->Add("Via", via_);
  if (!options_.parent_pass.empty()) headers->Add(kParentField, options_.parent_pass);
}

bool Fleet::HasSent(const HttpRequest& request) const {
  return std::any_of(request.headers.begin(), request.headers.end(), [this](const auto& field) {
    return EqualsIgnoreCase(field.first, "Via") && field.second.find(via_) != std::string::npos;
  });
}

void Fleet::Failed(uint32_t number, bool by_check, std::string_view reason) {
  if (roster_.OnFailure(number, by_check, Now(), engine(number).check_pause_us())) {
    options_.log(fmt::format("{} is ejected until it answers again: {}", url(number), reason));
  }
}

void Fleet::Erred(uint32_t number) {
  const TimeUs now = Now();
  if (!roster_.OnError(number, now)) return;
  options_.log(fmt::format("{} is ejected for {} s: it has answered {} in a row with an error",
                           url(number), (state(number).rest.until() - now) / 1'000'000,
                           state(number).errors));
}

// When thousands of requests come at once, a health check may wait behind them. An engine that sends
// something else meanwhile does not hang.
bool Fleet::IsOnlyLate(uint32_t number, const Status& status) const {
  return status.code() == StatusCode::kDeadlineExceeded &&
         engines_[number].heard_at + options_.check_timeout.count() * 1000 > Now();
}

}  // namespace kvasir
