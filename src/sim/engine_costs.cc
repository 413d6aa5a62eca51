#include "sim/engine_costs.h"

#include <algorithm>
#include <nlohmann/json.hpp>
#include <optional>

#include "base/json.h"
#include "base/json_shape.h"
#include "base/strings.h"

namespace kvasir {
namespace {

// Memory bandwidth, and dense multiplications of bfloat16. Source: NVIDIA's data sheets (SXM).
constexpr struct {
  std::string_view name;
  double gb_s;
  double gmac_s;
} kGpus[] = {{"a100", 2039, 156e3}, {"h100", 3350, 494e3}, {"h200", 4800, 494e3}};

constexpr struct {
  std::string_view name;
  double weights;  // Each is a bfloat16 and is used for each token.
  uint32_t layers, query_width, kv_width;
} kModels[] = {{"llama-8b", 8.0e9, 32, 4096, 1024}, {"llama-70b", 70.6e9, 80, 8192, 1024}};

// Shares of these limits that well-made engines reach.
constexpr double kReachedBandwidth = 0.8;
constexpr double kReachedMacs = 0.5;

template <typename Table>
std::string NamesOf(const Table& table) {
  return JoinTexts(table, ", ", [](const auto& entry) { return entry.name; });
}

template <typename Table>
const auto* FindNamed(const Table& table, std::string_view name) {
  const auto found = std::find_if(std::begin(table), std::end(table),
                                  [name](const auto& entry) { return entry.name == name; });
  return found == std::end(table) ? nullptr : found;
}

constexpr double kMostMeasured = 1e9;
constexpr double kMostKvBytes = 16 << 20;  // For a token. Large models need less than 1 MiB.

// A number above 0 and up to `most` at `path`, such as /prefill/tokens.
StatusOr<double> NumberAt(const SortedJson& json, const std::string& path,
                          double most = kMostMeasured) {
  const SortedJson::json_pointer pointer(path);
  if (json.contains(pointer) && json[pointer].is_number()) {
    const double number = json[pointer].get<double>();
    if (number >= 1 / kMostMeasured && number <= most) return number;
  }
  return InvalidArgument(
      "has no number above 0 and up to {:.15g} at {}; write the file with `kvasir bench model "
      "MODEL "
      "--json`",
      most, path);
}

// The attention of one sequence whose `rows` rows begin at `depth`.
double AttentionUs(const EngineCosts& costs, double rows, double depth) {
  const double pairs = rows * (depth + (rows - 1) / 2);
  return std::max(pairs * costs.us_per_pair, (depth + rows) * costs.us_per_read_token);
}

}  // namespace

double EngineCosts::RowsUs(double rows) const {
  if (rows <= steps.front().rows) return steps.front().us;
  size_t next = 1;
  while (next + 1 < steps.size() && steps[next].rows < rows) ++next;
  const Point& a = steps[next - 1];
  const Point& b = steps[next];
  return a.us + (b.us - a.us) * (rows - a.rows) / (b.rows - a.rows);
}

double EngineCosts::StepUs(const Batch& batch) const {
  double us = RowsUs(batch.row_count());
  for (const BatchSequence& sequence : batch.sequences) {
    us += AttentionUs(*this, static_cast<double>(sequence.tokens.size()), sequence.start);
  }
  return us;
}

StepCost::Options EngineCosts::ForScheduler() const {
  // The unit of work is what takes a microsecond in a large step.
  const Point& a = steps[steps.size() - 2];
  const Point& b = steps.back();
  StepCost::Options options;
  options.linear_macs = (b.us - a.us) / (b.rows - a.rows);
  options.attention_macs = us_per_pair;
  options.initial_macs_per_us = 1;
  options.knows_rate = true;
  return options;
}

StatusOr<EngineCosts> MeasuredCosts(std::string_view json) {
  SortedJson root;
  if (HasSaneShape(json)) root = ReadSortedJson(json);
  if (!root.is_object()) {
    return InvalidArgument("no JSON object; write the file with `kvasir bench model MODEL --json`");
  }
  EngineCosts costs;
  KV_ASSIGN_OR_RETURN(const double kv_bytes,
                      NumberAt(root, "/cost/kv_bytes_per_token", kMostKvBytes));
  KV_ASSIGN_OR_RETURN(const double depth_cost, NumberAt(root, "/cost/depth_cost"));
  KV_ASSIGN_OR_RETURN(const double read_gb_s, NumberAt(root, "/limits/read_gb_s"));
  KV_ASSIGN_OR_RETURN(const double tokens, NumberAt(root, "/prefill/tokens"));
  KV_ASSIGN_OR_RETURN(const double speed, NumberAt(root, "/prefill/prefill_tok_s"));
  KV_ASSIGN_OR_RETURN(const double context, NumberAt(root, "/context"));
  costs.kv_bytes_per_token = static_cast<uint32_t>(kv_bytes);
  costs.us_per_read_token = kv_bytes / (read_gb_s * 1e3);
  // The whole prompt took tokens * row + pairs * row * depth_cost.
  const double prompt_us = tokens / speed * 1e6;
  const double row_us = prompt_us / (tokens + depth_cost * tokens * (tokens - 1) / 2);
  costs.us_per_pair = row_us * depth_cost;
  for (size_t i = 0; root.contains("decode") && i < root["decode"].size(); ++i) {
    const std::string path = fmt::format("/decode/{}", i);
    KV_ASSIGN_OR_RETURN(const double batch, NumberAt(root, path + "/batch"));
    KV_ASSIGN_OR_RETURN(const double step_ms, NumberAt(root, path + "/step_ms"));
    const double attention_us = batch * AttentionUs(costs, 1, context);
    costs.steps.push_back({batch, std::max(1.0, step_ms * 1e3 - attention_us)});
  }
  costs.steps.push_back({tokens, row_us * tokens});
  std::sort(
      costs.steps.begin(), costs.steps.end(),
      [](const EngineCosts::Point& a, const EngineCosts::Point& b) { return a.rows < b.rows; });
  // More rows never take less time; where measurements say so, it is noise.
  for (size_t i = 1; i < costs.steps.size(); ++i) {
    EngineCosts::Point& point = costs.steps[i];
    if (point.rows == costs.steps[i - 1].rows)
      return InvalidArgument(
          "measures steps of {} tokens twice; give `kvasir bench model` other -p and -b",
          point.rows);
    point.us = std::max(point.us, costs.steps[i - 1].us + 1);
  }
  if (costs.steps.size() < 2) return InvalidArgument("has no measurement of decoding");
  constexpr double kHourUs = 3.6e9;
  if (costs.steps.back().us > kHourUs) {
    return InvalidArgument("says that a step takes longer than an hour");
  }
  const auto text = [&root](const char* key) {
    return root.contains(key) && root[key].is_string() ? root[key].get<std::string>() : "?";
  };
  costs.about = fmt::format("{}, measured ({}, {} threads)", text("model"), text("isa"),
                            root.contains("threads") ? DumpSortedJson(root["threads"]) : "?");
  return costs;
}

StatusOr<EngineCosts> EstimatedCosts(std::string_view name) {
  const std::string_view whole = name;
  const auto unknown = [whole] {
    return InvalidArgument(
        "'{}' is no file and no estimate; write GPU:MODEL or 8xGPU:MODEL with one of {} and one of "
        "{}",
        whole, NamesOf(kGpus), NamesOf(kModels));
  };
  uint32_t count = 1;
  const size_t times = name.find('x');
  if (times != std::string_view::npos && times > 0 && name.front() >= '1' && name.front() <= '9') {
    count = ParseNumber<uint32_t>(name.substr(0, times)).value_or(0);
    if (count == 0 || count > 1024) return unknown();
    name.remove_prefix(times + 1);
  }
  const size_t colon = name.find(':');
  if (colon == std::string_view::npos) return unknown();
  const auto* const gpu = FindNamed(kGpus, name.substr(0, colon));
  const auto* const model = FindNamed(kModels, name.substr(colon + 1));
  if (gpu == nullptr || model == nullptr) return unknown();
  const double bytes_per_us = kReachedBandwidth * count * gpu->gb_s * 1e3;
  const double macs_per_us = kReachedMacs * count * gpu->gmac_s * 1e3;
  EngineCosts costs;
  costs.estimated = true;
  costs.about = fmt::format("{}, estimated from data sheets", whole);
  costs.kv_bytes_per_token = model->layers * 2 * model->kv_width * 2;
  costs.us_per_pair = 2.0 * model->layers * model->query_width / macs_per_us;
  costs.us_per_read_token = costs.kv_bytes_per_token / bytes_per_us;
  // Few rows wait for the weights to be read, many for the multiplications.
  const double read_us = 2 * model->weights / bytes_per_us;
  const double rows = read_us * macs_per_us / model->weights;
  costs.steps = {{rows, read_us}, {2 * rows, 2 * read_us}};
  return costs;
}

}  // namespace kvasir
