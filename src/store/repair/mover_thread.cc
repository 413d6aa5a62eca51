#include "store/repair/mover_thread.h"

#include <sys/resource.h>

#include <algorithm>
#include <chrono>
#include <utility>

#include "base/start_thread.h"

namespace kvasir {
namespace {

constexpr TimeUs kLeastMoverPauseUs = 100'000;
constexpr int kMoverNice = 10;

}  // namespace

MoverThread::MoverThread(Mover::Options options, NodeStorage& server)
    : mover_(std::move(options), server, [this](TimeUs pause) { return Wait(pause); }),
      thread_([this] { Run(); }) {}

MoverThread::~MoverThread() {
  {
    MutexLock lock(mutex_);
    stopping_ = true;
  }
  changed_.NotifyAll();
  thread_.join();
}

void MoverThread::Follow(const StoreMap& map) {
  MutexLock lock(mutex_);
  if (map.epoch == next_map_.epoch) return;
  next_map_ = map;
  changed_.NotifyAll();
}

void MoverThread::Run() {
  setpriority(PRIO_PROCESS, 0, kMoverNice);  // On Linux, 0 is this thread.
  const NoSignals no_signals;
  while (true) {
    const TimeUs pause = mover_.due_at() - SteadyClock().Now();
    if (Wait(std::max(pause, kLeastMoverPauseUs))) {
      mover_.DoDueWork();
      continue;
    }
    StoreMap map;
    {
      MutexLock lock(mutex_);
      if (stopping_) return;
      map = next_map_;
    }
    mover_.Adopt(std::move(map));
  }
}

bool MoverThread::Wait(TimeUs pause) {
  const auto end = std::chrono::steady_clock::now() + std::chrono::microseconds(pause);
  MutexLock lock(mutex_);
  while (!stopping_ && next_map_.epoch == mover_.epoch()) {
    if (pause == 0 || !changed_.WaitUntil(mutex_, end)) return true;
  }
  return false;
}

}  // namespace kvasir
