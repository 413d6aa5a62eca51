#include "server/parent/sleeping_clears.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "io/log.h"
#include "server/packed.h"
#include "server/store_opener.h"

namespace kvasir {
namespace {

constexpr TimeUs kClearCountPauseUs = 500'000, kFinisherPauseUs = 10'000'000;
constexpr TimeUs kWatchMarksPauseUs = 3'000'000;
constexpr TimeUs kMaxWatchMarksPauseUs = 60'000'000;  // A count may have waited out a hang.

}  // namespace

void SleepingClears::OnTime(ModelHost& host) {
  for (const uint32_t engine : host.Engines()) {
    if (!host.is_asleep(engine)) {
      looked_at_.erase(engine);
    } else if (looked_at_.insert(engine).second) {
      Look(host, engine);
    }
  }
  // A model that is awake adopts marks itself.
  std::erase_if(finishing_, [&host](const auto& each) {
    const uint32_t engine = each.second.engine;
    return each.second.is_done &&
           (std::ranges::count(host.Engines(), engine) == 0 || !host.is_asleep(engine));
  });
  for (auto& [stores, finishing] : finishing_) {
    finishing.is_done ? Watch(finishing) : Tend(host, finishing);
  }
  host.set_disk_problem(DiskProblem());
}

// A model that is awake reports its disk itself.
std::string SleepingClears::DiskProblem() const {
  for (const auto& [stores, finishing] : finishing_) {
    const Disk& disk = *finishing.disk;
    const bool hangs = disk.calls.silence_us() >= FolderDisk::kLongHangUs;
    if (!hangs && !disk.is_unmounted) continue;
    return fmt::format("KV is not saved in {}: {}", finishing.link.config.stores.DiskDirectory(),
                       hangs ? FolderDisk::kLongHang : kUnmountedDisk);
  }
  return "";
}

// Begins a count unless one runs. nullopt: it has not ended yet.
std::optional<SleepingClears::Count> SleepingClears::TakeCount(Finishing& finishing) {
  if (!finishing.counting.has_value()) {
    finishing.disk->calls.Post(
        [stores = finishing.link.config.stores, result = finishing.counting.emplace()] {
          const TimeUs began_at = SteadyClock().Now();
          const size_t clears = CountPendingClears(stores.mark_folders());
          const bool is_unmounted = stores.has_noted_disk() && stores.disk_at_start.IsUnmounted();
          result.Set({clears, is_unmounted, SteadyClock().Now() - began_at});
        });
    finishing.disk->calls.Wait();
  }
  if (finishing.counting->version() == 0) return std::nullopt;
  const Count count = finishing.counting->get();
  finishing.counting.reset();
  finishing.disk->is_unmounted = count.is_unmounted;
  return count;
}

// A process knows only the clears that were there at its start, so a running one is replaced.
void SleepingClears::Look(ModelHost& host, uint32_t engine) {
  std::optional<ParentLink> link = UnpackMessage<ParentLink>(host.offer(engine).instructions);
  if (!link.has_value() || !FindsBlocksOfOthers(link->config.model.strategy())) return;
  link->finishes_clears = true;
  const StoreFlags& stores = link->config.stores;
  const auto [entry, is_new] =
      finishing_.try_emplace(stores.disk + " " + stores.remote.value_or(""));
  if (!is_new) host.set_pending_clears(entry->second.engine, 0);
  Disk& disk = disks_[stores.DiskDirectory()];
  entry->second = {engine, *std::move(link), &disk};
}

// New marks are left to their own server for one pause. Listing takes under 1 % of the time.
void SleepingClears::Watch(Finishing& finishing) {
  const TimeUs now = SteadyClock().Now();
  if (now < finishing.due_at) return;
  const std::optional<Count> counted = TakeCount(finishing);
  if (!counted.has_value()) return;
  const size_t count = counted->clears;
  finishing.due_at =
      now + std::clamp(100 * counted->took_us, kWatchMarksPauseUs, kMaxWatchMarksPauseUs);
  finishing.left_count = std::min(finishing.left_count, count);
  const bool has_more = count > finishing.left_count;
  if (std::exchange(finishing.has_seen_more, has_more) && has_more) {
    finishing = {finishing.engine, std::move(finishing.link), finishing.disk};
  }
}

void SleepingClears::Tend(ModelHost& host, Finishing& finishing) {
  const TimeUs now = SteadyClock().Now();
  if (now < finishing.due_at) return;
  const std::optional<Count> counted = TakeCount(finishing);
  if (!counted.has_value()) return;
  finishing.due_at = now + kClearCountPauseUs;
  const std::optional<ChildEnding> ending =
      finishing.process == nullptr ? std::nullopt : finishing.process->Ending();
  const size_t count = counted->clears;
  finishing.is_done = count == 0 || (ending.has_value() && ending->is_success);
  host.set_pending_clears(finishing.engine, finishing.is_done ? 0 : count);
  if (finishing.is_done) {
    finishing.left_count = count;
    finishing.process = nullptr;
  } else if (finishing.process == nullptr) {
    const Descriptor no_pins(FileInMemory(""));
    finishing.process =
        ChildProcess::Start("(clearing)", PackMessage(finishing.link), no_pins.get())
            .value_or(nullptr);
  } else if (ending.has_value()) {
    LogLine(fmt::format("pending clears of {} wait, because their process has ended {}: {}",
                        host.name(finishing.engine), ending->text,
                        finishing.process->NextMessage().value_or("it gives no reason")));
    finishing.process = nullptr;
    finishing.due_at = now + kFinisherPauseUs;
  }
}

}  // namespace kvasir
