#include "api/service.h"

#include <unistd.h>

#include <algorithm>
#include <utility>

#include "base/check.h"
#include "base/standard_streams.h"
#include "wire/checked_key.h"
#include "wire/profile.h"
#include "wire/router_client.h"
#include "wire/setup_tag.h"

namespace kvasir {
namespace {

std::vector<std::string> NamesWithAdapters(const ApiService::Options& options) {
  std::vector<std::string> names = options.served_names;
  for (const NamedAdapter& adapter : options.adapters) names.push_back(adapter.name);
  return names;
}

}  // namespace

ApiService::ApiService(Options options)
    : options_(std::move(options)),
      names_(NamesWithAdapters(options_)),
      started_at_(options_.wall_clock()),
      keys_(options_.api_keys),
      prompts_(options_.prompts),
      setup_tag_(SetupTag(names_, !keys_.empty(), prompts_.NamesForTag())),
      responses_(options_.responses ? options_.responses : std::make_shared<ResponseShelf>()) {
  KV_CHECK(!options_.served_names.empty());
  KV_CHECK(options_.log);
}

int64_t ApiService::UnixTimeOf(TimeUs moment, TimeUs now) {
  // The wall clock has whole seconds, so a difference computed anew each time would vary by one
  // second. Only a larger change means that the clock was set.
  constexpr TimeUs kSecond = 1'000'000;
  const TimeUs fresh = UnixTime() * kSecond + kSecond / 2 - now;
  TimeUs known = engine_to_unix_us_.load();
  while (known == 0 || std::abs(fresh - known) > 2 * kSecond) {
    if (engine_to_unix_us_.compare_exchange_weak(known, fresh)) known = fresh;
  }
  return (moment + known) / kSecond;
}

void ApiService::SetReady(std::shared_ptr<const ServedModel> model) {
  MutexLock lock(mutex_);
  model_ = std::move(model);
}

std::shared_ptr<const ServedModel> ApiService::model() const {
  MutexLock lock(mutex_);
  return model_;
}

void ApiService::AddLibrary(const std::string& prompt, std::shared_ptr<ServedLibrary> library) {
  MutexLock lock(mutex_);
  libraries_[prompt] = std::move(library);
}

std::shared_ptr<ServedLibrary> ApiService::FindLibrary(const std::string& prompt) const {
  MutexLock lock(mutex_);
  const auto found = libraries_.find(prompt);
  return found != libraries_.end() ? found->second : nullptr;
}

void ApiService::SetPromptStatus(PromptStatus status) {
  if (options_.tell_prompt_status) options_.tell_prompt_status(status);
  prompts_.SetStatus(std::move(status));
}

std::optional<HttpServerCounters> ApiService::http_counters() const {
  const HttpServer* server = http_server_.load();
  if (server == nullptr) return std::nullopt;
  return server->counters();
}

const std::string* ApiService::FindName(const std::string& name) const {
  auto found = std::ranges::find(names_, name);
  if (found == names_.end()) {
    found = std::ranges::find_if(names_, [&](const std::string& own) {
      return IsSameModelName(own, name, options_.is_ollamas);
    });
  }
  return found == names_.end() ? nullptr : &*found;
}

HttpHeaders ApiService::LoadHeaders() const {
  const std::shared_ptr<const ServedModel> served = model();
  HttpHeaders headers = {{kSetupField, setup_tag_}};
  if (served == nullptr) return headers;
  const SchedulerCounters load = served->any_engine().snapshot().scheduler;
  headers.Add(kPendingField, std::to_string(load.pending_us / 1000));
  headers.Add(kFlexPendingField, std::to_string(load.flex_pending_us / 1000));
  headers.Add(kFlexSequencesField, std::to_string(load.flex_sequences));
  return headers;
}

std::optional<ApiError> ApiService::CheckKnownModel(const std::string& name) const {
  const bool trusts_parent = !options_.parent_pass.empty() && !options_.strict_model;
  if (trusts_parent || name.empty() || FindName(name) != nullptr) return std::nullopt;
  return prompts_.empty() ? ModelNotFound(Excerpt(name), names_)
                          : ModelOrPromptNotFound(Excerpt(name));
}

std::optional<ApiError> ApiService::CheckModelName(const std::string& name) const {
  // The misspelt name of an adapter or a prompt must not reach the base.
  const bool is_strict = options_.strict_model || !options_.adapters.empty() || !prompts_.empty();
  return is_strict ? CheckKnownModel(name) : std::nullopt;
}

std::string ApiService::ReplyName(const std::string& name) const {
  return !name.empty() && FindName(name) != nullptr ? name : options_.served_names.front();
}

std::optional<uint32_t> ApiService::TenantOf(const HttpRequest& request) const {
  if (keys_.empty()) return 0;
  if (options_.parent_pass.empty()) return keys_.Find(request);
  const std::optional<CheckedKey> key = CheckedKeyOf(request);
  return key.has_value() ? std::optional(key->number) : std::nullopt;
}

std::string ApiService::KeyNameOf(uint32_t tenant, const HttpRequest& request) const {
  return NameWithClient(keys_.account(tenant).name, request);
}

std::string ApiService::MetricsText(const std::optional<std::string>& only_key,
                                    const PromptAccess& access) const {
  std::optional<EngineSnapshot> engine;
  std::vector<StoreState> stores;
  PrometheusText more;
  if (const std::shared_ptr<const ServedModel> served = model()) {
    engine = served->any_engine().snapshot();
    engine->unsaved_values += responses_->unsaved_count();
    stores = StatesOf(served->any_engine());
    if (!served->draft_name.empty()) {
      more.Begin("kvasir_draft_model_info", MetricType::kGauge, "The draft model; always 1");
      more.Sample(1, {{"draft", served->draft_name}});
    }
    if (!served->device.empty()) {
      more.Begin("kvasir_device_info", MetricType::kGauge, "What --device has chosen; always 1");
      more.Sample(1, {{"device", served->device}, {"reason", served->device_reason}});
    }
    if (served->append_stage_metrics) served->append_stage_metrics(&more);
  }
  metrics_.keys().AppendTo("kvasir_api_key", keys_.ListedNames(), only_key, &more);
  abandoned_.AppendMetrics("kvasir_api", &more);
  AppendLogMetrics("kvasir_api", &more);
  if (!options_.tell_parent) savings_.AppendMetrics("kvasir_api", &more);
  if (options_.parent_pass.empty()) {
    responses_->numbers().AppendTo(&more);
    prompts_.AppendMetrics(access, &more);
  }
  return metrics_.Render(options_.served_names.front(), engine, http_counters(), stores) +
         more.Take();
}

uint64_t ApiService::NextRandom() {
  uint64_t number = 0;
  KV_CHECK_EQ(::getentropy(&number, sizeof(number)), 0);
  return number;
}

std::tm ApiService::LocalTime() const {
  const std::time_t now = options_.wall_clock();
  std::tm local = {};
  ::localtime_r(&now, &local);
  return local;
}

void ApiService::CountSavings(const EndedRequest& request) {
  options_.tell_parent ? options_.tell_parent(request) : savings_.Add(request);
}

void ApiService::Log(const RequestRecord& record) const {
  options_.log(options_.log_short ? FormatShortRecord(record)
                                  : FormatRecord(record, options_.log_json));
}

void ApiService::LogRejection(const HttpRejection& rejection) { Log(RecordOfRejection(rejection)); }

}  // namespace kvasir
