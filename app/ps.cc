// kvasir ps: shows the models of a running server or router, and the requests and savings of one key.
#include <algorithm>
#include <array>
#include <map>
#include <memory>
#include <nlohmann/json.hpp>
#include <optional>
#include <string>
#include <vector>

#include "api/running_requests.h"
#include "base/control_characters.h"
#include "base/counted.h"
#include "base/json.h"
#include "cli/command.h"
#include "cli/output.h"
#include "door/named_prompts.h"
#include "door/savings.h"
#include "io/terminal.h"
#include "launch/endpoint.h"
#include "route/load_watch.h"
#include "route/metric_samples.h"
#include "server/model/device_choice.h"
#include "wire/profile.h"

namespace kvasir {
namespace {

bool IsPartOfListed(const Json& entry, const Json& models) {
  const std::string parent = TextMember(entry, "parent");
  return !parent.empty() && std::any_of(models.begin(), models.end(), [&](const Json& base) {
    return TextMember(base, "id") == parent && TextMember(base, "parent").empty();
  });
}

TableRows RowsOfModels(const Json& models) {
  TableRows rows = {{"MODEL", "STATE", "TASK", "CONTEXT"}};
  for (const Json& entry : models) {
    if (IsPartOfListed(entry, models)) continue;
    const ModelState model = ReadModelState(Json::object(), entry);
    const char* const awake = model.is_loaded ? "loaded" : "loading";
    rows.push_back({model.name, model.sleeps ? "unloaded" : awake, model.task,
                    model.context_tokens == 0 ? "" : std::to_string(model.context_tokens)});
    for (const Json& other : models) {
      if (TextMember(other, "parent") != model.name || !IsPartOfListed(other, models) ||
          other.contains("prompt"))
        continue;
      const ModelState adapter = ReadModelState(Json::object(), other);
      rows.push_back(
          {"  " + adapter.name,
           fmt::format("adapter of {}{}", model.name, adapter.has_failed ? ", failed" : ""), "",
           ""});
    }
  }
  return rows;
}

void PrintPrompts(const Json& models) {
  TableRows rows = {{"PROMPT", "MODEL", "TOKENS", "STATE"}};
  for (const Json& entry : models) {
    const Json prompt = entry.value("prompt", Json());
    if (!prompt.is_object()) continue;
    const Json tokens = prompt.value("tokens", Json());
    const std::string problem = TextMember(prompt, "problem");
    rows.push_back({TextMember(entry, "id"), TextMember(entry, "parent"),
                    tokens.is_number() && tokens != 0 ? DumpJson(tokens) : "",
                    TextMember(prompt, "state") +
                        (prompt.value("pinned", Json()) == true ? ", pinned" : "") +
                        (problem.empty() ? "" : ": " + problem)});
  }
  if (rows.size() == 1) return;
  PrintOut("\n");
  PrintColumns(rows);
}

// Queued requests beyond the oldest few get one row for each model and reason to wait.
TableRows RowsOfRequests(const Json& requests) {
  constexpr size_t kMaxQueuedRows = 10;
  TableRows rows = {{"REQUEST", "KEY", "MODEL", "SERVER", "AGE", "STATE", "WAITS FOR", "PROGRESS"}};
  std::map<std::array<std::string, 3>, size_t> further;
  size_t queued_count = 0;
  for (const Json& entry : requests) {
    const std::string state = TextMember(entry, "state");
    if ((state == "queued" || state == "loading") && ++queued_count > kMaxQueuedRows) {
      ++further[{TextMember(entry, "model"), state, TextMember(entry, "waits_for")}];
      continue;
    }
    const Json age_ms = entry.value("age_ms", Json());
    rows.push_back({TextMember(entry, "id"), TextMember(entry, "key"), TextMember(entry, "model"),
                    TextMember(entry, "server"),
                    age_ms.is_number() ? ShowSeconds(age_ms.get<double>() / 1000) : "", state,
                    TextMember(entry, "waits_for"), DescribeProgress(entry)});
  }
  for (const auto& [kind, count] : further) {
    const auto& [model, state, waits_for] = kind;
    rows.push_back({fmt::format("{} more", count), "", model, "", "", state, waits_for, ""});
  }
  return rows;
}

// The objects in a list's member "data".
Json EntriesOfList(const Json& list) {
  Json entries = Json::array();
  for (const Json& entry : list.value("data", Json())) {
    if (entry.is_object()) entries.push_back(entry);
  }
  return entries;
}

Json DraftsIn(std::string_view metrics) {
  Json entries = Json::array();
  for (const GaugeSample& sample : SamplesOf(metrics, "kvasir_draft_model_info")) {
    entries.push_back(
        {{"name", LabelOfSample(sample, "model")}, {"draft", LabelOfSample(sample, "draft")}});
  }
  return entries;
}

Json DevicesIn(std::string_view metrics) {
  Json entries = Json::array();
  for (const GaugeSample& sample : SamplesOf(metrics, "kvasir_device_info")) {
    entries.push_back({{"name", LabelOfSample(sample, "model")},
                       {"device", LabelOfSample(sample, "device")},
                       {"reason", LabelOfSample(sample, "reason")}});
  }
  return entries;
}

// The server itself comes first. Empty if it has no stages.
Json StagesIn(std::string_view metrics) {
  Json entries = Json::array();
  uint64_t first_layer = 0;
  for (const GaugeSample& sample : SamplesOf(metrics, "kvasir_stage_layers")) {
    const auto count = static_cast<uint64_t>(sample.value);
    entries.push_back({{"name", LabelOfSample(sample, "stage")},
                       {"first_layer", first_layer},
                       {"last_layer", first_layer + count - 1}});
    first_layer += count;
  }
  return entries;
}

void PrintStages(const Json& entries) {
  if (entries.empty()) return;
  TableRows rows = {{"STAGE", "LAYERS"}};
  for (const Json& entry : entries) {
    rows.push_back(
        {TextMember(entry, "name"), fmt::format("{} to {}", entry["first_layer"].get<uint64_t>(),
                                                entry["last_layer"].get<uint64_t>())});
  }
  PrintOut("\n");
  PrintColumns(rows);
}

// A gauge by model on a server with several, and by server on a router. A single server's has no name.
Json EntriesOfGauge(std::string_view metrics, std::string_view gauge,
                    std::string_view label = "model") {
  Json entries = Json::array();
  for (const GaugeSample& sample : SamplesOf(metrics, gauge)) {
    entries.push_back({{"name", LabelOfSample(sample, label)}, {"value", sample.value}});
  }
  return entries;
}

Json UtilizationsIn(std::string_view metrics) {
  const Json of_servers = EntriesOfGauge(metrics, "kvasir_route_utilization", "engine");
  return of_servers.empty() ? EntriesOfGauge(metrics, "kvasir_engine_utilization") : of_servers;
}

// Those of the models that have --min-speed.
Json SpeedGoalsIn(std::string_view metrics) {
  Json goals = Json::array();
  for (const Json& speed : EntriesOfGauge(metrics, "kvasir_engine_min_speed_tokens_per_second")) {
    for (const Json& places : EntriesOfGauge(metrics, "kvasir_engine_chat_places")) {
      if (places["name"] != speed["name"] || speed["value"] == 0) continue;
      goals.push_back({{"name", speed["name"]},
                       {"min_speed", speed["value"]},
                       {"places", places["value"].get<uint64_t>()}});
    }
  }
  return goals;
}

// The requests that this process has answered with 429. A parent also shows its models' counters,
// but those lack its own refusals, and start again with each load.
uint64_t CountRefusals(std::string_view metrics) {
  constexpr double kMaxCount = 1e15;
  std::vector<GaugeSample> replies = SamplesOf(metrics, "kvasir_route_replies_total", kMaxCount);
  if (replies.empty()) replies = SamplesOf(metrics, "kvasir_api_replies_total", kMaxCount);
  uint64_t count = 0;
  for (const GaugeSample& sample : replies) {
    if (sample.labels.find("status=\"429\"") != std::string_view::npos)
      count += static_cast<uint64_t>(sample.value);
  }
  return count;
}

// A line for each named prompt. An admin gets those of all groups.
std::string LinesOfDocuments(std::string_view metrics) {
  using enum PromptStatus::State;
  std::map<std::string, PromptStatus> statuses;
  for (const GaugeSample& sample : SamplesOf(metrics, "kvasir_prompt_documents")) {
    PromptStatus& status = statuses[LabelOfSample(sample, "prompt")];
    const std::string state = LabelOfSample(sample, "state");
    const auto kind = state == "ready" ? kReady : state == "waiting" ? kPrefill : kOnDemand;
    (state == "skipped" ? status.skipped_count : status.document_counts[Index(kind)]) =
        static_cast<uint32_t>(sample.value);
  }
  for (const GaugeSample& sample : SamplesOf(metrics, "kvasir_prompt_prefill_left_seconds"))
    statuses[LabelOfSample(sample, "prompt")].seconds_left = static_cast<uint32_t>(sample.value);
  std::string lines;
  for (const auto& [name, status] : statuses)
    lines += fmt::format("prompt {}: {}\n", WithEscapedControls(name), DescribeDocuments(status));
  return lines;
}

// Prints the lines that name the devices and draft models, and say how full the server is.
void PrintCondition(std::string_view metrics) {
  const auto whose = [](const Json& entry) {
    const std::string name = TextMember(entry, "name");
    return name.empty() ? "" : " of " + WithEscapedControls(name);
  };
  std::string lines = LinesOfDocuments(metrics);
  for (const Json& entry : DevicesIn(metrics)) {
    const DeviceChoice choice = {TextMember(entry, "device"), TextMember(entry, "reason")};
    lines += fmt::format("device{}: {}\n", whose(entry), WithEscapedControls(choice.Text()));
  }
  for (const Json& entry : DraftsIn(metrics)) {
    lines += fmt::format("draft model{}: {}\n", whose(entry),
                         WithEscapedControls(TextMember(entry, "draft")));
  }
  for (const Json& entry : UtilizationsIn(metrics)) {
    lines +=
        fmt::format("utilization{}: {:.0f} %\n", whose(entry), 100 * entry["value"].get<double>());
  }
  for (const Json& goal : SpeedGoalsIn(metrics)) {
    lines += fmt::format("speed goal{}: {:.7g} tokens/s, with places for {}\n", whose(goal),
                         goal["min_speed"].get<double>(),
                         Counted(goal["places"].get<uint64_t>(), "chat"));
  }
  if (const uint64_t count = CountRefusals(metrics); count > 0)
    lines += fmt::format("refused with 429 since the start: {}\n", Counted(count, "request"));
  if (!lines.empty()) PrintOut("\n{}", lines);
}

bool IsUnanswered(const Status& status) { return status.code() == StatusCode::kFailedPrecondition; }

class PsCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"ps"}; }
  std::string description() const override {
    return "Show a running server's models, your requests, and what the cache has saved";
  }

  void Register(Options& options) override {
    options
        .Add("--url", &url_,
             "Address of the server or router (default: port 8080 of 127.0.0.1, or else 11434)")
        .Type("URL");
    options.Add("--api-key", &key_, "API key whose requests are shown").Type("KEY");
    options.AddFlag("--json", &json_, "Print one JSON object");
  }

  StatusOr<int> Run() override {
    KV_ASSIGN_OR_RETURN(const Endpoint first, ParseEndpoint(url_.value_or(kUsualServerUrl), key_));
    const Status status = Show(first);
    if (status.ok()) return kExitOk;
    if (url_.has_value()) return status;
    KV_ASSIGN_OR_RETURN(const Endpoint ollama, ParseEndpoint(kOllamaUrl, key_));
    const Status second = Show(ollama);
    if (second.ok()) return kExitOk;
    if (IsUnanswered(second)) return status;
    if (IsUnanswered(status)) return second;
    return MakeStatus(status.code(), "{}. Ollama's port: {}", MessageOf(status), MessageOf(second));
  }

 private:
  // Prints nothing if it fails.
  Status Show(const Endpoint& endpoint) const {
    KV_ASSIGN_OR_RETURN(const Json model_list, AskEndpoint(endpoint, "/v1/models", ""));
    const StatusOr<Json> request_list = AskEndpoint(endpoint, "/v1/requests", "");
    KV_RETURN_IF_ERROR(WithPrefix(request_list.status(), "cannot list requests"));
    const Json models = EntriesOfList(model_list);
    const Json requests = EntriesOfList(*request_list);
    const Json missing = request_list->value("not_reached", Json::array());
    const Json total = request_list->value("total", Json());
    const std::string metrics = MetricsOf(endpoint);
    if (json_) {
      PrintOut("{}\n", DumpJson({{"models", models},
                                 {"requests", requests},
                                 {"not_reached", missing},
                                 {"total", total},
                                 {"utilization", UtilizationsIn(metrics)},
                                 {"speed_goals", SpeedGoalsIn(metrics)},
                                 {"refused", CountRefusals(metrics)},
                                 {"devices", DevicesIn(metrics)},
                                 {"drafts", DraftsIn(metrics)},
                                 {"stages", StagesIn(metrics)},
                                 {"recent", request_list->value("recent", Json::array())}}));
      return OkStatus();
    }
    PrintColumns(RowsOfModels(models));
    PrintPrompts(models);
    PrintStages(StagesIn(metrics));
    PrintCondition(metrics);
    const EngineLoad load = ReadEngineLoad(metrics).value_or(EngineLoad());
    const bool has_others = load.running + load.waiting > requests.size();
    PrintOut("\n{}", !requests.empty()                     ? ""
                     : has_others || !endpoint.key.empty() ? "no requests of this key\n"
                                                           : "no running requests\n");
    if (!requests.empty()) PrintColumns(RowsOfRequests(requests));
    if (has_others)
      PrintOut("\nsequences of all keys: {} running, {} waiting\n", load.running, load.waiting);
    if (const Savings savings = ReadSavings(total); savings.prompt_tokens > 0)
      PrintOut("\nsince the start: {}\n", DescribeSavings(savings));
    for (const Json& name : missing)
      PrintError("warning: {} has not listed all requests\n", WithEscapedControls(DumpJson(name)));
    return OkStatus();
  }

  std::optional<std::string> url_;
  std::string key_;
  bool json_ = false;
};

}  // namespace

std::unique_ptr<Command> MakePsCommand() { return std::make_unique<PsCommand>(); }

}  // namespace kvasir
