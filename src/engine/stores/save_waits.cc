#include "engine/stores/save_waits.h"

namespace kvasir {

void SaveWaits::Add(const ActiveRequest& request, const RequestEnded& ended, TimeUs deadline) {
  waits_.push_back({ended, request.want.root, request.want.generation, request.admitted_at,
                    deadline, saver_.KeysUnderWay()});
}

uint32_t SaveWaits::Release(TimeUs now, StepOutcome* outcome) {
  uint32_t late = 0;
  for (Wait& wait : waits_) {
    while (!wait.unsaved.empty() && !saver_.IsUnderWay(wait.unsaved.back())) {
      wait.unsaved.pop_back();
    }
  }
  std::erase_if(waits_, [&](const Wait& wait) {
    if (!wait.unsaved.empty() && now < wait.deadline) return false;
    late += wait.unsaved.empty() ? 0 : 1;
    outcome->ended.emplace_back(wait.ended).summary.save_failures =
        saver_.FailuresOf(wait.root, wait.generation, wait.admitted_at, wait.unsaved);
    return true;
  });
  return late;
}

void SaveWaits::GiveUp() {
  for (Wait& wait : waits_) wait.deadline = 0;
}

}  // namespace kvasir
