#include "stages/plan.h"

#include <algorithm>
#include <cmath>
#include <numeric>

#include "base/byte_size.h"
#include "base/counted.h"
#include "io/log.h"
#include "stages/range_runner.h"
#include "stages/support.h"

namespace kvasir {
namespace {

double RatioOf(size_t part, size_t whole) {
  return whole == 0 ? 0 : static_cast<double>(part) / static_cast<double>(whole);
}

// The first layer's weights include the embedding and the head.
std::vector<LayerNeeds> NeedsByLayer(const GgufFile& file, const ModelConfig& config,
                                     const KvLayout& whole) {
  constexpr double kUsualDepth = 2048;  // Tokens before a row of a long prompt.
  // In a prefill, the last layer computes little more than its KV.
  constexpr double kLastLayerShare = 0.25;
  std::vector<LayerNeeds> layers(config.layer_count());
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    const LayerRange range = {i, i + 1};
    const StepCost::Options cost = CostOfLayers(config, range);
    layers[i].work = cost.linear_macs + kUsualDepth * cost.attention_macs;
    layers[i].weight_bytes = Weights::Outline(file, config, LowBits::kWide, range).packed_bytes();
    const KvLayout own = KvLayoutOfRange(config, whole, range);
    auto& shares = layers[i].pool_shares;
    for (uint32_t g = 0; g < whole.group_count(); ++g) {
      shares[g] = RatioOf(own.groups[g].layers.size(), whole.groups[g].layers.size());
    }
    shares[whole.state_group()] = RatioOf(own.state.bytes, whole.state.bytes);
    shares[whole.inputs_pool()] = RatioOf(own.state.inputs_bytes, whole.state.inputs_bytes);
  }
  if (config.layers.back().Kept().has_value()) layers.back().work *= kLastLayerShare;
  return layers;
}

Status CheckLayerCounts(std::span<const uint32_t> counts, size_t stage_count, uint32_t layer_count,
                        uint32_t min_server_layers) {
  if (min_server_layers + stage_count > layer_count) {
    return InvalidArgument(
        "the model has only {} for {} processes, and the server needs {}; name fewer in --stages",
        Counted(layer_count, "layer"), stage_count + 1, min_server_layers);
  }
  if (counts.empty()) return OkStatus();
  if (counts.front() < min_server_layers) {
    return InvalidArgument("the server needs the first {} layers; give it those in --stage-layers",
                           min_server_layers);
  }
  const uint64_t sum = std::accumulate(counts.begin(), counts.end(), uint64_t{0});
  if (sum == layer_count) return OkStatus();
  return InvalidArgument("--stage-layers adds up to {}, but the model has {}; make them equal", sum,
                         Counted(layer_count, "layer"));
}

// Small differences are noise, and would give equal machines other ranges at each start.
void MakeSpeedsRelative(std::vector<MachineCapacity>& machines) {
  constexpr double kEqualSpeedShare = 0.85;
  const double fastest = std::ranges::max(machines, {}, &MachineCapacity::speed).speed;
  for (MachineCapacity& machine : machines) {
    machine.speed = machine.speed >= kEqualSpeedShare * fastest ? 1 : machine.speed / fastest;
  }
}

class StagePlanner {
 public:
  StagePlanner(const StageSurvey& survey, const MemoryNeeds& needs, const MemoryRoom& room,
               uint32_t min_server_layers)
      : names_(survey.names),
        needs_(needs),
        room_(room),
        layers_(survey.layers),
        machines_(survey.machines) {
    // The server's working memory is an upper estimate. A stage checks its own need later.
    for (MachineCapacity& stage : machines_)
      stage.fixed_bytes = needs.working_bytes + needs.long_step_bytes;
    MachineCapacity& server = machines_.front();
    server.available_bytes = std::min(room.available_bytes, room.address_bytes);
    server.fixed_bytes =
        needs.working_bytes + needs.least_buffer_bytes + needs.draft_bytes + needs.encoder_bytes;
    server.min_layers = min_server_layers;
  }

  StatusOr<StagedPlan> Plan(std::span<const uint32_t> layer_counts) const {
    StagedPlan plan;
    plan.ranges = RangesFor(layer_counts);
    KV_RETURN_IF_ERROR(CheckFit(plan.ranges, /*are_given=*/!layer_counts.empty()));
    plan.kv_bytes = needs_.kv.given_bytes != 0 ? needs_.kv.given_bytes : needs_.kv.most_bytes;
    for (size_t m = 0; m < machines_.size(); ++m) {
      const LayerRange range = plan.ranges[m];
      const double share = KvShareOf(range);
      const MemoryPlan own = PlanOf(m, range);
      if (m == 0) plan.server = own;
      if (own.kv_is_default && share > 0) {
        const auto held = static_cast<uint64_t>(static_cast<double>(own.kv_bytes) / share);
        plan.kv_bytes = std::min(plan.kv_bytes, std::max(held, needs_.kv.least_bytes));
      }
      plan.text += fmt::format("{}{} to {} on {}", m == 0 ? "layers " : ", ", range.begin,
                               range.end - 1, names_[m]);
      if (machines_[m].speed < 1) {
        plan.text += fmt::format(" ({:.0f} % as fast)", 100 * machines_[m].speed);
      }
    }
    plan.server.kv_bytes = Scaled(plan.kv_bytes, KvShareOf(plan.ranges[0]));
    plan.server.kv_is_default = false;  // The stages' memory cannot shrink with the server's.
    return plan;
  }

 private:
  static uint64_t Scaled(uint64_t bytes, double share) {
    return static_cast<uint64_t>(std::ceil(static_cast<double>(bytes) * share));
  }
  double KvShareOf(LayerRange range) const { return NeedsOfRange(layers_, range).kv_share(); }
  uint64_t least_kv_bytes() const {
    return needs_.kv.given_bytes != 0 ? needs_.kv.given_bytes : needs_.kv.least_bytes;
  }

  std::vector<LayerRange> RangesFor(std::span<const uint32_t> layer_counts) const {
    std::vector<LayerRange> ranges;
    for (const uint32_t count : layer_counts) {
      const uint32_t begin = ranges.empty() ? 0 : ranges.back().end;
      ranges.push_back({begin, begin + count});
    }
    if (!ranges.empty()) return ranges;
    // Room for one long conversation comes before speed.
    if (needs_.kv.given_bytes == 0) {
      const uint64_t usual_bytes = std::max(needs_.kv.usual_bytes, needs_.kv.least_bytes);
      ranges = ChooseRanges(layers_, machines_, usual_bytes);
      if (CheckFit(ranges, /*are_given=*/false).ok()) return ranges;
    }
    return ChooseRanges(layers_, machines_, least_kv_bytes());
  }

  Status CheckFit(std::span<const LayerRange> ranges, bool are_given) const {
    for (size_t m = 0; m < machines_.size(); ++m) {
      const LayerNeeds own = NeedsOfRange(layers_, ranges[m]);
      const uint64_t bytes = machines_[m].BytesFor(own, least_kv_bytes());
      if (bytes <= machines_[m].available_bytes) continue;
      return ResourceExhausted(
          "{} has {} of memory, but needs {} for layers {} to {}, whose weights take {}; {}, "
          "lower --kv-memory or --ctx, or use a smaller type of the model",
          names_[m], ShownBytes(machines_[m].available_bytes), ShownBytes(bytes), ranges[m].begin,
          ranges[m].end - 1, ShownBytes(own.weight_bytes),
          are_given ? "change --stage-layers" : "give it more memory, add a stage");
    }
    return OkStatus();
  }

  MemoryPlan PlanOf(size_t m, LayerRange range) const {
    MemoryNeeds own = m == 0 ? needs_ : MemoryNeeds{.working_bytes = machines_[m].fixed_bytes};
    own.weight_bytes = NeedsOfRange(layers_, range).weight_bytes;
    // Experts on the disk and compact weights are for a model that has only one machine.
    own.expert_bytes = own.compact_saving_bytes = own.compact_expert_saving_bytes = 0;
    const double share = KvShareOf(range);
    own.kv = {Scaled(needs_.kv.given_bytes, share), Scaled(needs_.kv.least_bytes, share),
              Scaled(needs_.kv.usual_bytes, share), Scaled(needs_.kv.most_bytes, share)};
    const uint64_t available = machines_[m].available_bytes;
    return PlanMemory(own, m == 0 ? room_ : MemoryRoom{available, available});
  }

  const std::vector<std::string>& names_;
  const MemoryNeeds& needs_;
  const MemoryRoom& room_;
  const std::vector<LayerNeeds>& layers_;
  std::vector<MachineCapacity> machines_;  // The server, and then the stages.
};

}  // namespace

StatusOr<StageSurvey> SurveyStages(StageChain& chain, const GgufFile& file,
                                   const std::string& commit, const LoadedModelOptions& options,
                                   std::span<const uint32_t> layer_counts) {
  KV_ASSIGN_OR_RETURN(const ModelConfig config, ReadStagedConfig(file, options.context_tokens));
  const uint32_t min_server_layers = MinServerLayersOf(config);
  KV_RETURN_IF_ERROR(
      CheckLayerCounts(layer_counts, chain.size(), config.layer_count(), min_server_layers));
  const KvLayout layout = KvLayoutFor(config, options.block_tokens, options.kv_types);
  StageSurvey survey = {config,
                        NeedsByLayer(file, config, layout),
                        {layer_counts.begin(), layer_counts.end()},
                        {"this server"},
                        {MachineCapacity()}};
  const bool wants_speed =
      layer_counts.empty() && min_server_layers + chain.size() < config.layer_count();
  if (wants_speed) {
    KV_ASSIGN_OR_RETURN(survey.machines.front().speed,
                        MeasureSpeed(file, config, options.loading, *options.team));
  }
  const stages::Hello hello = {options.context_tokens, static_cast<uint8_t>(wants_speed), commit};
  const std::string outline_hash = OutlineHashOf(file, config);
  // One after another, because stages that share a machine would disturb each other's speed.
  for (size_t stage = 0; stage < chain.size(); ++stage) {
    LogLine(fmt::format("waiting for {} to find its model", chain.NameOf(stage)));
    KV_ASSIGN_OR_RETURN(const stages::Offer offer, chain.Ask<stages::Offer>(stage, hello));
    if (offer.outline_hash != outline_hash) {
      return InvalidArgument(
          "{} has another model, or another type of it; give it the same MODEL, and --fast if the "
          "server has it, and restart it",
          chain.NameOf(stage));
    }
    survey.names.push_back(chain.NameOf(stage));
    survey.machines.push_back(
        {std::isnormal(offer.speed) ? std::abs(offer.speed) : 1, offer.available_bytes});
  }
  MakeSpeedsRelative(survey.machines);
  return survey;
}

StatusOr<StagedPlan> PlanStages(const StageSurvey& survey, const MemoryNeeds& needs,
                                const MemoryRoom& room, uint32_t image_layer_count) {
  const ModelConfig& config = survey.config;
  const uint32_t min_server_layers = std::max(MinServerLayersOf(config), image_layer_count);
  KV_RETURN_IF_ERROR(CheckLayerCounts(survey.layer_counts, survey.machines.size() - 1,
                                      config.layer_count(), min_server_layers));
  return StagePlanner(survey, needs, room, min_server_layers).Plan(survey.layer_counts);
}

}  // namespace kvasir
