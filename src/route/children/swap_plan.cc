#include "route/children/swap_plan.h"

#include <algorithm>
#include <tuple>

namespace kvasir {

SwapPlan PlanSwaps(const SwapLimits& limits, std::span<const SwapModel> models,
                   std::span<const SwapTicket> tickets, TimeUs now) {
  using enum SwapModel::State;
  constexpr TimeUs kPatienceUs = 1'000'000;  // A slower start or stop lets later tickets pass.
  constexpr TimeUs kJobTurnUs = 30'000'000;
  SwapPlan plan;
  size_t first = tickets.size();
  std::vector<bool> is_wanted(models.size()), is_busy(models.size()), closes(models.size());
  for (size_t i = 0; i < tickets.size(); ++i) {
    const uint32_t engine = tickets[i].engine;
    const SwapModel::State state = models[engine].state;
    const bool is_changing = (state == kMeasuring || state == kStopping) &&
                             now - models[engine].changed_at < kPatienceUs;
    if (i < first && (state == kAsleep || state == kMeasured || is_changing)) {
      first = i;
      plan.wanted = engine;
    }
    is_wanted[engine] = true;
  }
  const bool chat_waits = std::ranges::any_of(tickets, [&](const SwapTicket& ticket) {
    return !ticket.is_flex && models[ticket.engine].state < kLoading;
  });
  for (size_t i = 0; i < tickets.size(); ++i) {
    const SwapTicket& ticket = tickets[i];
    const SwapModel& model = models[ticket.engine];
    const bool pauses = chat_waits && ticket.may_pause && now - kJobTurnUs >= model.first_token_at;
    if (((i < first || ticket.admitted) && !pauses && !ticket.yields) || model.state != kReady)
      is_busy[ticket.engine] = true;
  }
  std::vector<uint32_t> running;
  for (uint32_t engine = 0; engine < models.size(); ++engine) {
    const SwapModel& model = models[engine];
    // Before kMeasured it may be quantizing, which would never end for clients that give up and retry.
    const bool may_sleep =
        model.state == kMeasured || (model.state == kReady && now >= model.sleeps_at);
    if (may_sleep && !is_wanted[engine]) plan.idle.push_back(engine);
    if (model.state >= kLoading) running.push_back(engine);
  }
  if (plan.wanted.has_value() && models[*plan.wanted].state == kMeasured) {
    const SwapModel& wanted = models[*plan.wanted];
    uint64_t bytes = wanted.bytes;
    uint32_t places = limits.max_running - (wanted.is_encoder ? 0 : 1);
    // Those that should stay come first. The order of busy ones does not change while they close.
    const auto rank = [&](uint32_t engine) {
      const SwapModel& model = models[engine];
      const bool busy = is_busy[engine];
      return std::tuple(model.state != kStopping, wanted.is_encoder && !model.is_encoder, busy,
                        busy ? model.admitted_at : model.used_at, engine);
    };
    std::sort(running.begin(), running.end(),
              [&](uint32_t a, uint32_t b) { return rank(a) > rank(b); });
    plan.may_load = true;
    for (const uint32_t engine : running) {
      const SwapModel& model = models[engine];
      closes[engine] =
          bytes + model.bytes > limits.memory_bytes || (!model.is_encoder && places == 0);
      if (!model.is_encoder) places = closes[engine] ? 0 : places - 1;
      if (!closes[engine]) bytes += model.bytes;
      plan.may_load &= !closes[engine];
      if (closes[engine] && !is_busy[engine]) plan.displaced.push_back(engine);
    }
    plan.gives_up = !plan.may_load && tickets[first].yields;
    if (plan.gives_up) plan.displaced.clear();
  }
  for (size_t i = 0; i < tickets.size(); ++i) {
    const uint32_t engine = tickets[i].engine;
    plan.admitted.push_back(tickets[i].admitted ||
                            (models[engine].state == kReady && (i < first || !closes[engine])));
  }
  return plan;
}

}  // namespace kvasir
