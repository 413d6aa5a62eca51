// InstalledProgram: a converter in PATH, and the release that it has.
// Thread: any, also several at once.
#ifndef KVASIR_LIBRARY_CONVERT_INSTALLED_PROGRAM_H_
#define KVASIR_LIBRARY_CONVERT_INSTALLED_PROGRAM_H_

#include <atomic>
#include <string>
#include <string_view>
#include <utility>

#include "base/clock.h"
#include "base/mutex.h"
#include "base/status.h"

namespace kvasir {

struct ConverterProgram {
  const char* command;
  const char* version_option;
  const char* name;
  const char* debian_package;
  const char* conda_package;
  std::pair<int, int> good_release;  // Older ones misread some files in silence.
};

inline constexpr ConverterProgram kMupdf = {"mutool",      "-v",    "MuPDF",
                                            "mupdf-tools", "mupdf", {1, 27}};
inline constexpr ConverterProgram kPandoc = {"pandoc", "--version", "pandoc",
                                             "pandoc", "pandoc",    {3, 12}};

struct ProgramRelease {
  const ConverterProgram* program = nullptr;
  std::string number;  // Such as "1.21.1". Empty if the program does not tell it.

  bool IsOld() const;
  std::string Name() const;  // Such as "MuPDF 1.21.1".
  // Names the release that is needed, and a command that installs it.
  std::string HowToUpgrade() const;
};

class InstalledProgram {
 public:
  explicit InstalledProgram(const ConverterProgram& program) : program_(program) {}

  const ConverterProgram& program() const { return program_; }

  // Asks the program, and remembers its answer for some seconds, so that an upgrade needs no restart.
  // kNotFound: it is not installed. No error is kInvalidArgument.
  // With `stops` set, it gives the last answer, or asks for at most a second; kUnavailable then means
  // that the program is slow.
  StatusOr<ProgramRelease> Release(const std::atomic<bool>& stops) const;

 private:
  const ConverterProgram& program_;
  mutable Mutex mutex_;
  mutable StatusOr<ProgramRelease> release_ KV_GUARDED_BY(mutex_);
  mutable TimeUs known_until_ KV_GUARDED_BY(mutex_) = 0;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_INSTALLED_PROGRAM_H_
