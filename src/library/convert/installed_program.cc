#include "library/convert/installed_program.h"

#include <vector>

#include "base/strings.h"
#include "library/convert/converter.h"

namespace kvasir {
namespace {

constexpr TimeUs kMaxAskingUs = 5'000'000, kKnownForUs = 5'000'000;
// A library's scan waits so long, and only once.
constexpr TimeUs kMaxHurriedAskingUs = 1'000'000;

StatusOr<ProgramRelease> AskForRelease(const ConverterProgram& program,
                                       const std::atomic<bool>& stops, TimeUs time_us) {
  const StatusOr<Converted> answer =
      RunConverter({program.command, program.version_option}, "", stops, {.time_us = time_us});
  if (absl::IsNotFound(answer.status()))
    return NotFound("{}; install the package {}", MessageOf(answer.status()),
                    program.debian_package);
  if (!answer.ok())
    return Internal("{} does not work: {}", program.name, MessageOf(answer.status()));
  // mutool answers on its standard error.
  std::string number = answer->text + answer->complaints;
  number.erase(0, number.find_first_of("0123456789"));
  return ProgramRelease{&program, number.substr(0, number.find_first_not_of("0123456789."))};
}

}  // namespace

bool ProgramRelease::IsOld() const {
  const std::vector<std::string_view> parts = SplitList(number, '.');
  const auto part = [&parts](size_t i) {
    return i < parts.size() ? ParseNumber<int>(parts[i]).value_or(0) : 0;
  };
  return std::pair(part(0), part(1)) < program->good_release;
}

std::string ProgramRelease::Name() const {
  return fmt::format("{} {}", program->name, number.empty() ? "of an unknown release" : number);
}

std::string ProgramRelease::HowToUpgrade() const {
  return fmt::format(
      "put {0} {1}.{2} or newer first in PATH, as with: conda install -c conda-forge "
      "'{3}>={1}.{2}'",
      program->name, program->good_release.first, program->good_release.second,
      program->conda_package);
}

// With `stops` set, it gives the last answer, however old. Without one, it asks in a hurry, and
// fails with kUnavailable if the program is too slow for that.
StatusOr<ProgramRelease> InstalledProgram::Release(const std::atomic<bool>& stops) const {
  const bool is_hurried = stops.load();
  {
    MutexLock lock(mutex_);
    const bool was_asked = known_until_ != 0;
    if (is_hurried ? was_asked : SteadyClock().Now() < known_until_) return release_;
  }
  const TimeUs asked_at = SteadyClock().Now();
  StatusOr<ProgramRelease> release =
      is_hurried ? AskForRelease(program_, /*stops=*/false, kMaxHurriedAskingUs)
                 : AskForRelease(program_, stops, kMaxAskingUs);
  // A missing program costs nothing to look for, and a stop is only the caller's.
  if (absl::IsNotFound(release.status()) || stops.load() != is_hurried) return release;
  MutexLock lock(mutex_);
  known_until_ = SteadyClock().Now();
  if (is_hurried && !release.ok() && known_until_ - asked_at >= kMaxHurriedAskingUs)
    return release_ = MakeStatus(StatusCode::kUnavailable, "{}", MessageOf(release.status()));
  known_until_ += kKnownForUs;
  return release_ = release;
}

}  // namespace kvasir
