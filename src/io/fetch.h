// Fetch: downloads a model file into a folder, where it appears under its name only when it is
// whole.
//
// libcurl speaks HTTP. This module names the file, resumes, retries and checks what arrived. The
// folder has these files for a download called NAME:
//   NAME               the finished file, renamed from NAME.part
//   NAME.origin        which URL and version NAME is a copy of
//   NAME.part          the bytes that have arrived; locked while a process works on them
//   NAME.part.origin   which URL and version NAME.part is the beginning of
// A process may be killed at any time: the next call continues with what is there.
// Thread: any; the call blocks until the file is there or an error ends it.
// Source: RFC 9110, 13.1.5 (If-Range) and 14 (ranges); RFC 6266 (Content-Disposition).
#ifndef KVASIR_IO_FETCH_H_
#define KVASIR_IO_FETCH_H_

#include <chrono>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>

#include "base/status.h"
#include "io/url.h"

namespace kvasir {

struct FetchProgress {
  uint64_t bytes = 0;             // Bytes of the file that have arrived, or have been checked.
  std::optional<uint64_t> total;  // The file's length, if it is known.
  bool checking = false;          // The file is complete, and its checksum is being computed.
  std::string note;               // Not empty: something happened that the user should read.
};

struct FetchOptions {
  std::string url;
  std::string folder;              // Created if it is missing.
  std::string name;                // Empty: taken from the URL, or from the server's answer.
  std::string sha256;              // 64 hexadecimal digits; empty: not checked.
  bool force = false;              // Download again even if the file is there.
  std::string hugging_face_token;  // Sent to huggingface.co over https and to no other host.
  int retries = 5;                 // Attempts after one that brought no new byte.
  std::chrono::milliseconds idle_timeout{60'000};  // Longest silence of the server.
  // Called several times a second; the download stops when it returns false.
  std::function<bool(const FetchProgress&)> progress;
};

struct FetchResult {
  std::string path;
  uint64_t bytes = 0;          // Length of the file, unless was_there.
  uint64_t fetched_bytes = 0;  // Received by this call.
  bool was_there = false;      // Nothing had to be downloaded.
};

// Errors: kCancelled (stopped by `progress`), kUnavailable and kDeadlineExceeded (the network or
// the server, after all retries), kNotFound, kPermissionDenied (refused, or a certificate that is
// not trusted), kDataLoss (wrong checksum, or a server that contradicts itself), kResourceExhausted
// (the disk is full), kInvalidArgument.
StatusOr<FetchResult> Fetch(const FetchOptions& options);

// A harmless file name made from a name that a server chose: its part after the last slash, without
// leading dots, unusual characters replaced by '_', ending in ".gguf". Empty if nothing is left.
std::string SafeFileName(std::string_view name);

// The file name in a Content-Disposition header, as the server wrote it. Empty if there is none.
std::string DispositionFileName(std::string_view header);

}  // namespace kvasir

#endif  // KVASIR_IO_FETCH_H_
