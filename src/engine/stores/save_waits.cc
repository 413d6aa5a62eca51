#include "engine/stores/save_waits.h"

namespace kvasir {

void SaveWaits::Add(const ActiveRequest& request, const RequestEnded& ended, TimeUs deadline) {
  waits_.push_back({ended, request.want.root, request.want.generation, request.admitted_at,
                    deadline, saver_.KeysUnderWay()});
}

uint32_t SaveWaits::Release(TimeUs now, StepOutcome* outcome) {
  const auto is_over = [now](const Wait& wait) {
    return wait.unsaved.empty() || now >= wait.deadline;
  };
  uint32_t late = 0;
  for (Wait& wait : waits_) {
    // One block that is still under way keeps the request waiting, so the others need no check yet.
    while (!wait.unsaved.empty() && !saver_.IsUnderWay(wait.unsaved.back())) {
      wait.unsaved.pop_back();
    }
    if (!is_over(wait)) continue;
    if (!wait.unsaved.empty()) ++late;
    RequestEnded& ended = outcome->ended.emplace_back(wait.ended);
    ended.summary.save_failures =
        saver_.FailuresOf(wait.root, wait.generation, wait.admitted_at, wait.unsaved);
  }
  std::erase_if(waits_, is_over);
  return late;
}

void SaveWaits::GiveUp() {
  for (Wait& wait : waits_) wait.deadline = 0;
}

}  // namespace kvasir
