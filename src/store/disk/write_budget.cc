#include "store/disk/write_budget.h"

#include <cerrno>
#include <utility>

namespace kvasir {
namespace {

constexpr TimeUs kDayUs = 86'400'000'000;

}  // namespace

std::string WriteBudget::WhyNoRoom(uint64_t bytes, uint64_t limit_bytes) const {
  if (bytes > limit_bytes) return "the disk has too little free space";
  if (writes_a_day_ != 0 && today_.written_bytes + bytes > writes_a_day_ * limit_bytes) {
    return "the limit for today is reached, " + std::to_string(writes_a_day_) +
           " times the directory's size limit";
  }
  return {};
}

void WriteBudget::NoteWrite(uint64_t bytes, int error, TimeUs now) {
  disk_was_full_ = error == ENOSPC;
  if (error == 0) {
    today_.written_bytes += bytes;
    pause_.Reset();
  } else if (!pause_.Lasts(now)) {  // Writes that fail together count once.
    pause_.Begin(now);
  }
}

bool WriteBudget::NoteFreeSpace() {
  if (disk_was_full_) pause_.Reset();
  return std::exchange(disk_was_full_, false);
}

void WriteBudget::Resume(const DiskJournal::Day& day) {
  if (day.began != 0) today_ = day;
}

DiskJournal::Day WriteBudget::Today(TimeUs wall_now) {
  if (wall_now < today_.began || wall_now - today_.began > kDayUs) today_ = {wall_now, 0};
  return today_;
}

}  // namespace kvasir
