#include "library/convert/converter.h"

#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <csignal>
#include <cstring>
#include <thread>
#include <utility>

#include "base/byte_size.h"
#include "base/strings.h"
#include "io/descriptor.h"
#include "io/spawn.h"
#include "io/text_file.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// A file in memory. Unlike a pipe, it never makes either side wait, and RLIMIT_FSIZE bounds it.
class MemoryFile {
 public:
  int descriptor() const { return file_.get(); }

  bool Fill(std::string_view bytes) const {
    const ssize_t written = ::pwrite(file_.get(), bytes.data(), bytes.size(), 0);
    return written == std::ssize(bytes);
  }

  StatusOr<std::string> Read() const {
    return ReadBinary(fmt::format("/proc/self/fd/{}", file_.get()), kMaxTextBytes);
  }

 private:
  const Descriptor file_{::memfd_create("document", MFD_CLOEXEC)};
};

// RLIMIT_AS would stop pandoc, which reserves a terabyte of addresses. RLIMIT_CPU ends a converter whose
// server was killed, and a core dump would keep the document.
void LimitConverter(pid_t process, const ConverterLimits& limits) {
  const auto set = [process](auto resource, uint64_t value) {
    const rlimit limit = {value, value};
    (void)::prlimit(process, resource, &limit, nullptr);
  };
  set(RLIMIT_DATA, limits.memory_bytes);
  set(RLIMIT_FSIZE, limits.output_bytes);
  set(RLIMIT_CPU, static_cast<uint64_t>(limits.time_us / 1'000'000) + 1);
  set(RLIMIT_CORE, 0);
  constexpr int kNiceness = 10;  // Answers go first.
  (void)::setpriority(PRIO_PROCESS, static_cast<id_t>(process), kNiceness);
}

// Returns its status, as waitpid gives it.
StatusOr<int> AwaitConverter(pid_t process, const std::atomic<bool>& stops, TimeUs time_us) {
  const TimeUs deadline = SteadyClock().Now() + time_us;
  int status = 0;
  for (pid_t ended = 0; ended != process; ended = ::waitpid(process, &status, WNOHANG)) {
    if (ended < 0) return Internal("cannot be awaited: {}", std::strerror(errno));
    if (stops.load() || SteadyClock().Now() > deadline) {
      ::kill(process, SIGKILL);
      ::waitpid(process, &status, 0);
      return Internal("has not ended within {} s", time_us / 1'000'000);
    }
    std::this_thread::sleep_for(std::chrono::milliseconds(2));
  }
  return status;
}

// Complaints about colour profiles, captions in other languages and formulas that stay in TeX.
bool IsHarmlessComplaint(std::string_view line) {
  constexpr std::string_view kMarks[] = {"ICC ", "translation", "Could not convert TeX math"};
  return std::ranges::any_of(
      kMarks, [line](std::string_view mark) { return line.find(mark) != std::string_view::npos; });
}

// The different lines of a program's standard error, without a backtrace. After a failure, warnings
// would only hide the cause.
std::string Complaints(std::string_view said, bool has_failed) {
  constexpr size_t kMaxLines = 3, kMaxLineBytes = 200;
  std::vector<std::string> lines;
  bool is_left_out = false;
  for (const std::string_view whole : SplitWords(said, "\n")) {
    if (whole.find("CallStack") != std::string_view::npos) break;
    const std::string line = RepairUtf8(Trim(whole).substr(0, kMaxLineBytes));
    const bool is_warning = line.starts_with("warning:") || line.starts_with("[WARNING]");
    const bool continues_message = whole.starts_with(' ');
    if (!continues_message) is_left_out = IsHarmlessComplaint(line) || (has_failed && is_warning);
    if (is_left_out || line.empty() || std::ranges::count(lines, line) > 0) continue;
    // The last line stays, because it may be the one that has ended the program.
    if (lines.size() == kMaxLines) lines.pop_back();
    lines.push_back(line);
  }
  return JoinTexts(lines, "; ");
}

// `status` is that of waitpid, and not 0.
Status ConverterFailure(const std::string& program, int status, std::string_view said,
                        const ConverterLimits& limits) {
  // A script that wraps the program reports its signal as an exit code.
  constexpr int kFirstSignalCode = 128;
  const int code = WIFSIGNALED(status) ? kFirstSignalCode + WTERMSIG(status) : WEXITSTATUS(status);
  const int signal = code - kFirstSignalCode;
  if (signal == SIGXFSZ)
    return InvalidArgument("its text is longer than {}", ShownBytes(limits.output_bytes));
  if (signal > 0 && signal < NSIG) return Internal("{} has ended by signal {}", program, signal);
  std::string cause = Complaints(said, /*has_failed=*/true);
  if (cause.empty()) cause = fmt::format("exit code {}", code);
  constexpr int kOptionErrors[] = {6, 21, 22, 23};  // "Exit codes" in pandoc's manual.
  if (std::ranges::count(kOptionErrors, code) > 0)
    return MakeStatus(StatusCode::kFailedPrecondition, "{} refuses an option: {}", program, cause);
  const bool is_disk_full =
      said.find("No space left") != said.npos || said.find("quota exceeded") != said.npos;
  const bool has_not_started = code == 126 || code == 127;  // As with a missing library.
  if (is_disk_full || has_not_started) return Internal("{} has failed: {}", program, cause);
  return InvalidArgument("{} cannot read it: {}", program, cause);
}

}  // namespace

StatusOr<Converted> RunConverter(const std::vector<std::string>& command, std::string_view input,
                                 const std::atomic<bool>& stops, const ConverterLimits& limits) {
  const MemoryFile source, output, errors;
  const std::string& program = command.front();
  if (!source.Fill(input)) return Internal("{} gets no input: {}", program, std::strerror(errno));
  // Without HOME, pandoc fails for a user whom /etc/passwd lacks, as in a container.
  const StatusOr<pid_t> process =
      Spawn({.program = program,
             .arguments = command,
             .variables = {"LC_ALL=C.UTF-8", "HOME=/nonexistent"},
             .files = {source.descriptor(), output.descriptor(), errors.descriptor()}});
  if (absl::IsNotFound(process.status())) return NotFound("{} is not installed", program);
  if (!process.ok())
    return Internal("{} cannot be started: {}", program, MessageOf(process.status()));
  LimitConverter(*process, limits);
  const StatusOr<int> status = AwaitConverter(*process, stops, limits.time_us);
  if (!status.ok()) return Internal("{} {}", program, MessageOf(status.status()));
  const std::string said = errors.Read().value_or("");
  if (*status != 0) return ConverterFailure(program, *status, said, limits);
  StatusOr<std::string> text = output.Read();
  if (!text.ok()) return Internal("the text of {} is lost: {}", program, MessageOf(text.status()));
  return Converted{*std::move(text), Complaints(said, /*has_failed=*/false)};
}

}  // namespace kvasir
