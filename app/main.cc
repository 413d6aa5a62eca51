// The kvasir program: finds the command, runs it, prints its error on one line.
#include <fcntl.h>
#include <unistd.h>

#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <exception>
#include <new>
#include <optional>
#include <string>
#include <system_error>
#include <utility>
#include <vector>

#include "base/control_characters.h"
#include "base/standard_streams.h"
#include "base/status.h"
#include "cli/command_line.h"
#include "cli/output.h"
#include "io/signals.h"
#include "io/thread_stacks.h"
#include "server/model/model_room.h"
#include "server/parent_link.h"

namespace kvasir {
namespace {

int ExitCodeOf(const Status& status) {
  switch (status.code()) {
    case StatusCode::kInvalidArgument:
    case StatusCode::kNotFound:
    case StatusCode::kUnimplemented:
    case StatusCode::kOutOfRange:
    case StatusCode::kPermissionDenied:
      return kExitUsage;
    case StatusCode::kCancelled:
      return kExitInterrupted;
    default:
      return kExitFailure;
  }
}

int Fail(const Status& status) {
  std::string message(MessageOf(status));
  if (message.ends_with(std::strerror(ENOMEM))) message = MessageOf(WithAddressLimit(status));
  // An error is printed on one line, even if a library's message has several.
  for (char& c : message) {
    if (c == '\n' || c == '\r') c = ' ';
  }
  // Scripts look for this line, so it has the same form in a service, whose log has times.
  std::fflush(stdout);
  WriteLastWords({fmt::format("kvasir: {}\n", WithEscapedControls(message))});
  return ExitCodeOf(status);
}

// The standard library throws if the system refuses a thread or memory. That is no fault of the
// program, so it ends with a message. Any other exception aborts it.
void ReportRefusalsOfTheSystem() {
  constexpr unsigned kAbortSeconds = 15;
  static const std::terminate_handler kAbort = std::set_terminate([] {
    const auto leave = [](const char* problem) {
      std::_Exit(Fail(WithAddressLimit(ResourceExhausted("{}", problem))));
    };
    WriteLastWords({});
    ::alarm(kAbortSeconds);  // The library's own message would wait for a log that is not read.
    try {
      if (std::current_exception()) throw;
    } catch (const std::bad_alloc&) {
      leave("out of memory");
    } catch (const std::system_error& error) {
      if (error.code().value() == EAGAIN) leave("the system refuses another thread");
      kAbort();
    } catch (...) {
      kAbort();
    }
    kAbort();
  });
}

// If a standard stream is closed, the next file or socket gets its number, and we would print into
// that: a server's log into a client's connection. So this opens something in its place that cannot
// be written (or read), and printing fails as before.
void OccupyStandardStreams() {
  for (const int stream : {0, 1, 2}) {
    if (::fcntl(stream, F_GETFD) != -1) continue;
    // Gets the lowest free number, which is `stream`. What fails here fails again when it matters.
    (void)::open("/dev/null", stream == 0 ? O_WRONLY : O_RDONLY);
  }
}

// Runs before the shared libraries set themselves up. gRPC already opens a descriptor then, and a
// container may be stopped meanwhile.
void PrepareProcess() {
  ObeySignalsAsFirstProcess();
  OccupyStandardStreams();
}
[[gnu::section(".preinit_array"), gnu::used]] void (*prepare_first)() = PrepareProcess;

// The OpenSSL and libcurl in Kvasir's packages know only where Debian keeps the trusted
// certificates. REQUIRES: no other thread runs yet.
void FindSystemCertificates() {
  for (const char* file : {"/etc/ssl/certs/ca-certificates.crt",  // Debian, Ubuntu, Arch, NixOS
                           "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  // Fedora, Red Hat
                           "/etc/pki/tls/certs/ca-bundle.crt",
                           "/etc/ssl/ca-bundle.pem",  // SUSE
                           "/etc/ssl/cert.pem"}) {
    if (::access(file, R_OK) == 0) ::setenv("SSL_CERT_FILE", file, /*replace=*/0);
  }
}

// Makes gRPC find names and trust certificates as Kvasir's own connections do. REQUIRES: as above.
void AlignGrpc() {
  ::setenv("GRPC_DNS_RESOLVER", "native", /*replace=*/0);  // Its default ignores nsswitch.conf.
  const char* const file = std::getenv("SSL_CERT_FILE");
  if (file != nullptr && std::getenv("GRPC_SYSTEM_SSL_ROOTS_DIR") == nullptr)
    ::setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", file, /*replace=*/0);
}

int Main(const std::vector<std::string>& args) {
  ReportRefusalsOfTheSystem();
  FindSystemCertificates();
  AlignGrpc();
  if (std::optional<ParentLink> link = ParentLink::OfThisProcess()) {
    const Status status = ServeForParent(*std::move(link));
    if (!status.ok()) ParentLink::SayError(status);
    return status.ok() ? kExitOk : kExitFailure;
  }
  StatusOr<ParsedCommandLine> parsed = ParseCommandLine(args);
  if (!parsed.ok()) return Fail(parsed.status());
  if (parsed->command == nullptr) Write(stdout, parsed->text);
  const StatusOr<int> exit_code =
      parsed->command == nullptr ? StatusOr<int>(kExitOk) : parsed->command->Run();
  if (!exit_code.ok()) return Fail(exit_code.status());
  if (std::fflush(stdout) != 0 || OutputFailed()) {
    return Fail(Internal("standard output could not be written"));
  }
  return *exit_code;
}

}  // namespace
}  // namespace kvasir

int main(int argc, char** argv) {
  const std::vector<std::string> args(argv + (argc > 0 ? 1 : 0), argv + argc);
  int exit_code = 0;
  kvasir::RunWithStatedStacks([&] { exit_code = kvasir::Main(args); });
  return exit_code;
}
