#include "bench/kv_types.h"

#include <algorithm>
#include <memory>
#include <nlohmann/json.hpp>

#include "base/counted.h"
#include "base/json.h"
#include "bench/load.h"
#include "cli/output.h"
#include "io/terminal.h"
#include "server/flags/option_values.h"

namespace kvasir {
namespace {

// The runner, cache and sequence of one type.
struct Contestant {
  std::unique_ptr<ModelRunner> runner;
  std::unique_ptr<KvCache> kv;
  std::unique_ptr<BenchLoad> load;
  std::vector<double> seconds;  // A step, by round.
};

StatusOr<Contestant> Prepare(LoadedModel& model, KvTypes types, const KvTypeLoad& load) {
  KvCache::Options options;
  options.layout = KvLayoutFor(model.config(), model.kv().layout().block_tokens, types);
  options.max_sequences = 1;
  const uint32_t steps = load.steps * static_cast<uint32_t>(load.rounds + 1);
  options.max_sequence_tokens = load.context + steps + options.layout.block_tokens;
  options.block_counts.assign(
      options.layout.group_count(),
      static_cast<uint32_t>(options.layout.SequenceBlocks(options.max_sequence_tokens)));
  Contestant contestant;
  KV_ASSIGN_OR_RETURN(contestant.runner, model.MakeRunner(options.layout, options.block_counts, 1,
                                                          model.runner().limits()));
  KV_ASSIGN_OR_RETURN(contestant.kv, KvCache::Create(options));
  contestant.load = std::make_unique<BenchLoad>(model, *contestant.runner, *contestant.kv, 1);
  KV_RETURN_IF_ERROR(contestant.load->StartDecoding(1, 0, load.context, steps));
  return contestant;
}

}  // namespace

StatusOr<std::vector<KvTypes>> ParseKvTypeList(const std::string& text) {
  std::vector<KvTypes> all;
  for (const std::string_view item : SplitList(text, ';')) {
    const bool apart = item.find('=') != std::string_view::npos;
    for (const std::string_view name : apart ? std::vector{item} : SplitList(item)) {
      KV_ASSIGN_OR_RETURN(const KvTypes types, ParseKvTypes(name));
      all.push_back(types);
    }
  }
  return all;
}

StatusOr<std::vector<KvTypeSpeed>> CompareKvTypes(LoadedModel& model,
                                                  std::span<const KvTypes> types,
                                                  const KvTypeLoad& load) {
  const uint64_t decoded = uint64_t{load.steps} * static_cast<uint64_t>(load.rounds + 1);
  if (load.context + decoded > model.config().context_length) {
    return InvalidArgument(
        "--context {} and {} decoded tokens are more than the model's {}: lower it, -n {} or -r {}",
        load.context, decoded, model.config().context_length, load.steps, load.rounds);
  }
  std::vector<Contestant> contestants;
  for (const KvTypes one : types) {
    KV_ASSIGN_OR_RETURN(Contestant contestant, Prepare(model, one, load));
    contestants.push_back(std::move(contestant));
  }
  std::vector<StepCounters> before;
  for (const Contestant& one : contestants) before.push_back(one.runner->totals());
  for (int round = 0; round <= load.rounds; ++round) {
    for (Contestant& one : contestants) {
      // The other types have filled the processor's caches, so the first step is not measured.
      one.load->Step();
      const double start = NowSeconds();
      for (uint32_t step = 1; step < load.steps; ++step) one.load->Step();
      if (round > 0) one.seconds.push_back((NowSeconds() - start) / (load.steps - 1));
    }
  }
  std::vector<KvTypeSpeed> speeds;
  for (size_t i = 0; i < contestants.size(); ++i) {
    const Contestant& one = contestants[i];
    std::vector<double> gains;
    for (size_t round = 0; round < one.seconds.size(); ++round) {
      gains.push_back(contestants[0].seconds[round] / one.seconds[round]);
    }
    const StepCounters counters = one.runner->totals() - before[i];
    speeds.push_back(
        {types[i], one.kv->layout().bytes_per_token(),
         static_cast<double>(counters.kv_read_bytes) / static_cast<double>(counters.steps),
         Summarise(one.seconds), Summarise(gains)});
  }
  return speeds;
}

void PrintKvTypeSpeeds(std::span<const KvTypeSpeed> speeds, const KvTypeLoad& load) {
  PrintOut("{:<16}{:>14}{:>14}{:>12}{:>12}{:>16}\n", "KV type", "bytes/token", "MB of KV",
           "ms/step", "tok/s", "times the first");
  for (const KvTypeSpeed& speed : speeds) {
    PrintOut("{:<16}{:>14}{:>14.1f}{:>12.2f}{:>12.1f}{:>9.2f} +-{:2.0f} %\n",
             KvTypesName(speed.types), speed.bytes_per_token, speed.kv_read_bytes * 1e-6,
             speed.step.median_s * 1e3, 1.0 / speed.step.median_s, speed.gain.median_s,
             50.0 * speed.gain.spread);
  }
  PrintOut("\nsingle-stream decode after {}; medians of {} of {}, the types interleaved\n",
           Counted(load.context, "token"), Counted(load.rounds, "round"),
           Counted(load.steps - 1, "step"));
}

std::string KvTypeSpeedsJson(std::span<const KvTypeSpeed> speeds, const KvTypeLoad& load) {
  Json json = {{"context", load.context}, {"steps", load.steps - 1}, {"rounds", load.rounds}};
  json["kv_types"] = Json::array();
  for (const KvTypeSpeed& speed : speeds) {
    json["kv_types"].push_back({{"kv_type", KvTypesName(speed.types)},
                                {"bytes_per_token", speed.bytes_per_token},
                                {"kv_read_bytes", speed.kv_read_bytes},
                                {"step_ms", speed.step.median_s * 1e3},
                                {"spread", speed.step.spread},
                                {"decode_tok_s", 1.0 / speed.step.median_s},
                                {"gain", speed.gain.median_s},
                                {"gain_spread", speed.gain.spread}});
  }
  return DumpJson(json, 1);
}

}  // namespace kvasir
