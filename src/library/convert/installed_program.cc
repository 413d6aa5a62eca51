#include "library/convert/installed_program.h"

#include <vector>

#include "base/strings.h"
#include "library/convert/converter.h"

namespace kvasir {
namespace {

constexpr TimeUs kMaxAskingUs = 5'000'000, kKnownForUs = 5'000'000;
// A library's scan waits for the answer, so a program that hangs is asked rarely.
constexpr TimeUs kHangKnownForUs = 300'000'000;

StatusOr<ProgramRelease> AskForRelease(const ConverterProgram& program,
                                       const std::atomic<bool>& stops) {
  const StatusOr<Converted> answer =
      RunConverter({program.command, program.version_option}, "", stops, {.time_us = kMaxAskingUs});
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

StatusOr<ProgramRelease> InstalledProgram::Release(const std::atomic<bool>& stops) const {
  {
    MutexLock lock(mutex_);
    if (SteadyClock().Now() < known_until_) return release_;
  }
  const TimeUs asked_at = SteadyClock().Now();
  StatusOr<ProgramRelease> release = AskForRelease(program_, stops);
  // A missing program costs nothing to look for, and a stop is only the caller's.
  if (absl::IsNotFound(release.status()) || stops.load()) return release;
  MutexLock lock(mutex_);
  release_ = release;
  const TimeUs now = SteadyClock().Now();
  known_until_ = now + (now - asked_at < kMaxAskingUs ? kKnownForUs : kHangKnownForUs);
  return release;
}

}  // namespace kvasir
