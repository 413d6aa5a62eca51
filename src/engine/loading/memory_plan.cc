#include "engine/loading/memory_plan.h"

#include <algorithm>

#include "base/byte_size.h"
#include "base/status.h"

namespace kvasir {
namespace {

constexpr uint64_t kSmallCacheBytes = uint64_t{256} << 20;
constexpr uint64_t kMaxReserveBytes = uint64_t{1} << 30;
constexpr uint64_t kUsualRequestBytes = uint64_t{1536} << 20;  // Defaults never need more.
constexpr double kKvIndexShare = 1.0 / 64;  // The prefix tree and the block pools.

uint64_t BytesLeft(uint64_t bytes, uint64_t taken) { return bytes - std::min(bytes, taken); }

uint64_t ScaledBytes(uint64_t bytes, double factor) {
  return static_cast<uint64_t>(static_cast<double>(bytes) * factor);
}

// Each step takes from what the earlier ones have left.
class MemoryPlanner {
 public:
  MemoryPlanner(const MemoryNeeds& needs, const MemoryRoom& room)
      : needs_(needs),
        room_(room),
        address_bytes_(BytesLeft(room.address_bytes, needs.stack_bytes)) {}

  MemoryPlan Plan() {
    PlaceWeights();
    PlaceLeastKv();
    PlaceEncoderAndHead();
    // One long conversation comes before the worst case of requests, which is rare.
    if (is_shared()) {
      GrowKv(needs_.kv.usual_bytes, left());
      // No second model with default settings fits, so the spare memory would stay unused.
      if (!plan_.maps_experts && left() < plan_.room_bytes / (2 * uint64_t{room_.sharers})) {
        GrowKv(needs_.kv.agent_bytes, left() / 2);
      }
    } else {
      GrowKv(std::max(needs_.kv.usual_bytes, kSmallCacheBytes), left() / 2);
      margin_bytes_ = std::min(plan_.room_bytes / 32, left() / 4);
    }
    plan_.buffer_bytes +=
        std::min(BytesLeft(needs_.buffer_bytes, plan_.buffer_bytes), share() / 10);
    const uint64_t unplaced_bytes = PlaceRequests();
    GrowKv(room_.available_bytes / 2, share());
    PlaceLongSteps();
    PlaceScoring(unplaced_bytes);
    if (plan_.maps_experts) plan_.expert_cache_bytes = std::min(expert_bytes(), left());
    plan_.working_bytes += ScaledBytes(plan_.kv_bytes, kKvIndexShare);
    plan_.draft_bytes += ScaledBytes(plan_.kv_bytes, head_share());
    plan_.reserve_bytes =
        std::min(BytesLeft(room_.available_bytes, plan_.total_bytes()) / 2, kMaxReserveBytes);
    if (!is_shared()) plan_.request_bytes += unplaced_bytes;
    return plan_;
  }

 private:
  bool is_shared() const { return room_.sharers != 0; }
  double head_share() const { return plan_.draft_bytes != 0 ? needs_.kv.head_share : 0; }
  double kv_overhead() const { return kKvIndexShare + head_share(); }
  uint64_t expert_bytes() const {
    return needs_.expert_bytes -
           (plan_.compact_saving_bytes != 0 ? needs_.compact_expert_saving_bytes : 0);
  }
  // One byte more covers the rounding.
  uint64_t taken() const {
    return plan_.total_bytes() + ScaledBytes(plan_.kv_bytes, kv_overhead()) + 1;
  }
  uint64_t left() const { return BytesLeft(plan_.room_bytes, taken() + margin_bytes_); }
  // The most that one part may take of left(), which mapped experts or other models need too.
  uint64_t share() const {
    return left() / std::max(plan_.maps_experts ? 4U : 1U, 2 * room_.sharers);
  }

  void PlaceWeights() {
    plan_.weight_bytes = needs_.weight_bytes;
    plan_.adapter_bytes = needs_.adapter_bytes;
    plan_.draft_bytes = needs_.draft_bytes;
    plan_.working_bytes = needs_.working_bytes;
    plan_.buffer_bytes = needs_.least_buffer_bytes;
    // A large size from the user does not send the experts to the disk: it may never be used.
    const KvNeeds& kv = needs_.kv;
    const uint64_t kv_bytes =
        std::min(kv.usual_bytes, kv.given_bytes != 0 ? kv.given_bytes : kv.most_bytes);
    // Compact weights come before the disk, and halve its reads if the experts must stay there anyway.
    if (taken() + std::max(kv_bytes, kv.least_bytes) >
        std::min(room_.available_bytes, address_bytes_)) {
      plan_.compact_saving_bytes = needs_.compact_saving_bytes;
      plan_.weight_bytes -= needs_.compact_saving_bytes;
    }
    plan_.maps_experts = needs_.expert_bytes != 0 && taken() + kv_bytes > room_.available_bytes;
    if (plan_.maps_experts) {
      address_bytes_ = BytesLeft(address_bytes_, plan_.weight_bytes);
      plan_.weight_bytes -= expert_bytes();
    }
    plan_.room_bytes = std::min(room_.available_bytes, address_bytes_);
  }

  void PlaceLeastKv() {
    const KvNeeds& kv = needs_.kv;
    plan_.kv_is_default = kv.given_bytes == 0 && kv.most_bytes != 0;
    // A context that is far too long gets less than it needs. Loading then says what would fit.
    const bool may_fit = kv.least_bytes <= std::max(left(), room_.capacity_bytes / 2);
    plan_.kv_bytes = !plan_.kv_is_default ? kv.given_bytes : may_fit ? kv.least_bytes : left();
  }

  void PlaceEncoderAndHead() {
    // Beside a size from the user, features do not depend on what other programs use at the moment.
    const uint64_t room =
        plan_.kv_is_default ? plan_.room_bytes : std::min(room_.capacity_bytes, address_bytes_);
    const auto fits_beside = [&](uint64_t bytes, uint64_t kv_bytes) {
      const uint64_t more_kv_bytes = plan_.kv_is_default ? BytesLeft(kv_bytes, plan_.kv_bytes) : 0;
      return taken() + bytes + more_kv_bytes <= room;
    };
    const uint64_t usual_bytes = std::max(needs_.kv.usual_bytes, plan_.kv_bytes);
    if (fits_beside(needs_.encoder_bytes, std::min(usual_bytes, kSmallCacheBytes))) {
      plan_.encoder_bytes = needs_.encoder_bytes;
    }
    // The head may lie in memory twice while it is loaded.
    if (fits_beside(2 * needs_.head_bytes, ScaledBytes(usual_bytes, 1 + needs_.kv.head_share))) {
      plan_.draft_bytes += needs_.head_bytes;
    }
  }

  // Returns the part of a size from the user that would starve the KV cache. It is a limit that may
  // never be reached, so it comes last, and causes a warning if it does not fit.
  uint64_t PlaceRequests() {
    const uint64_t bytes =
        needs_.request_bytes + (plan_.encoder_bytes != 0 ? needs_.image_request_bytes : 0);
    const uint64_t excess_bytes = bytes > share() / 2 ? BytesLeft(bytes, kUsualRequestBytes) : 0;
    plan_.request_bytes = std::min(bytes - excess_bytes, share());
    return excess_bytes;
  }

  // They come after the KV cache, so that no context shrinks.
  void PlaceLongSteps() {
    if (needs_.long_step_bytes > share()) return;
    plan_.long_step_rows = needs_.long_step_rows;
    plan_.working_bytes += needs_.long_step_bytes;
  }

  // Among several models, these rows could shorten the context of the next one.
  void PlaceScoring(uint64_t unplaced_bytes) {
    if (is_shared() || needs_.scoring_row_bytes == 0) return;
    const uint64_t fitting = BytesLeft(share(), unplaced_bytes) / 2 / needs_.scoring_row_bytes;
    const uint32_t wanted = std::max(needs_.scoring_rows, plan_.long_step_rows / 2);
    plan_.scoring_rows = static_cast<uint32_t>(std::min<uint64_t>(wanted, fitting));
    plan_.working_bytes += plan_.scoring_rows * needs_.scoring_row_bytes;
  }

  // Raises a default budget towards `wanted_bytes`, at a cost of at most `spare_bytes`.
  void GrowKv(uint64_t wanted_bytes, uint64_t spare_bytes) {
    if (!plan_.kv_is_default) return;
    plan_.kv_bytes +=
        std::min(BytesLeft(std::min(wanted_bytes, needs_.kv.most_bytes), plan_.kv_bytes),
                 ScaledBytes(spare_bytes, 1 / (1 + kv_overhead())));
  }

  const MemoryNeeds& needs_;
  const MemoryRoom& room_;
  uint64_t address_bytes_;
  uint64_t margin_bytes_ = 0;  // Stays unplanned, for the system. A parent has kept its own.
  MemoryPlan plan_;
};

}  // namespace

std::vector<MemoryPlan::Part> MemoryPlan::parts() const {
  return {{"weight_bytes", "weights", weight_bytes},
          {"expert_cache_bytes", "page cache for experts", expert_cache_bytes},
          {"adapter_bytes", "adapters", adapter_bytes},
          {"kv_bytes", "KV cache", kv_bytes},
          {"encoder_bytes", "vision encoder", encoder_bytes},
          {"draft_bytes", "draft", draft_bytes},
          {"buffer_bytes", "store buffers", buffer_bytes},
          {"request_bytes", "requests", request_bytes},
          {"working_bytes", "working memory", working_bytes}};
}

uint64_t MemoryPlan::total_bytes() const {
  uint64_t total = 0;
  for (const Part& part : parts()) total += part.bytes;
  return total;
}

uint64_t MemoryPlan::missing_bytes() const { return BytesLeft(total_bytes(), room_bytes); }

std::string MemoryPlan::Text() const {
  std::string list;
  for (const Part& part : parts()) {
    if (part.bytes == 0) continue;
    list += fmt::format("{}{} {}", list.empty() ? "" : ", ", part.name, ShownBytes(part.bytes));
    if (std::string_view(part.key) == "draft_bytes" && !draft_name.empty())
      list += " (" + draft_name + ")";
  }
  return fmt::format("{} of {} available: {}", ShownBytes(total_bytes()), ShownBytes(room_bytes),
                     list);
}

MemoryPlan PlanMemory(const MemoryNeeds& needs, const MemoryRoom& room) {
  return MemoryPlanner(needs, room).Plan();
}

}  // namespace kvasir
