#include "server/parent/sleeping_clears.h"

#include <filesystem>
#include <optional>
#include <system_error>
#include <utility>

#include "io/log.h"
#include "server/packed.h"

namespace kvasir {
namespace {

constexpr TimeUs kClearCountPauseUs = 500'000, kFinisherPauseUs = 10'000'000;

}  // namespace

SleepingClears::~SleepingClears() {
  finishing_.clear();
  if (CountPendingClears(spare_directory_) > 0) LogLine(kLostClearsWarning);
  std::error_code ignored;
  if (!spare_directory_.empty()) std::filesystem::remove_all(spare_directory_, ignored);
}

void SleepingClears::OnTime(ModelHost& host) {
  for (const uint32_t engine : host.Engines()) {
    if (!host.is_asleep(engine)) {
      looked_at_.erase(engine);
    } else if (looked_at_.insert(engine).second) {
      Look(host, engine);
    }
  }
  for (auto each = finishing_.begin(); each != finishing_.end();) {
    each = Tend(host, each->second) ? std::next(each) : finishing_.erase(each);
  }
}

// A process knows only the clears that were there at its start, so a running one is replaced.
void SleepingClears::Look(ModelHost& host, uint32_t engine) {
  std::optional<ParentLink> link = UnpackMessage<ParentLink>(host.offer(engine).instructions);
  if (!link.has_value() || !FindsBlocksOfOthers(link->config.model.strategy())) return;
  spare_directory_ = link->SpareDirectory();
  link->finishes_clears = true;
  const StoreFlags& stores = link->config.stores;
  const auto [entry, is_new] =
      finishing_.try_emplace(stores.disk + " " + stores.remote.value_or(""));
  if (!is_new) host.set_pending_clears(entry->second.engine, 0);
  entry->second = {engine, *std::move(link)};
}

// False once nothing is left to do. The files that may remain then are for other stores.
bool SleepingClears::Tend(ModelHost& host, Finishing& finishing) {
  const TimeUs now = SteadyClock().Now();
  if (now < finishing.due_at) return true;
  finishing.due_at = now + kClearCountPauseUs;
  const std::optional<std::string> ending =
      finishing.process == nullptr ? std::nullopt : finishing.process->Ending();
  const size_t count = ending == "with exit code 0" ? 0 : finishing.link.CountClears();
  host.set_pending_clears(finishing.engine, count);
  if (count == 0) return false;
  if (finishing.process == nullptr) {
    const Descriptor no_pins(FileInMemory(""));
    finishing.process =
        ChildProcess::Start("(clearing)", PackMessage(finishing.link), no_pins.get())
            .value_or(nullptr);
  } else if (ending.has_value()) {
    LogLine(fmt::format("pending clears of {} wait, because their process has ended {}: {}",
                        host.name(finishing.engine), *ending,
                        finishing.process->NextMessage().value_or("it gives no reason")));
    finishing.process = nullptr;
    finishing.due_at = now + kFinisherPauseUs;
  }
  return true;
}

}  // namespace kvasir
