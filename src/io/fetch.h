// Fetch: downloads a model file into a folder, where it appears under its name only when it is
// whole.
//
// It names the file (download_name.h), asks for it (curl_transfer.h), resumes, and checks what arrived.
// A process may be killed at any time: the next call continues with what is there. That needs a
// checksum, or else the same URL and an unchanged ETag or Last-Modified.
// Thread: any; the call blocks until the file is there or an error ends it.
// Source: RFC 9110, 13.1.5 (If-Range) and 14 (ranges).
#ifndef KVASIR_IO_FETCH_H_
#define KVASIR_IO_FETCH_H_

#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "base/status.h"
#include "io/download_folder.h"
#include "io/hub_access.h"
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
  std::string folder;    // Created if it is missing.
  std::string name;      // Empty: taken from the URL, or from the server's answer.
  std::string sha256;    // 64 hexadecimal digits; empty: not checked.
  std::string git_sha1;  // The same for the name that Git gives to the content.
  bool force = false;    // Download again even if the file is there.
  bool must_be_gguf = true;
  bool may_rename = false;  // If a file from another URL has the name, choose another name.
  HubAccess hub;            // For hf: URLs. Its token also goes to https://huggingface.co.
  // Attempts after one that brought no new byte. io/fetch_patience.h has the default.
  std::optional<int> retries;
  // Whether bytes of a file have arrived. Copies of the options share it, so that an outage between
  // two files of a model is treated like one within a file.
  std::shared_ptr<std::atomic<bool>> has_begun = std::make_shared<std::atomic<bool>>(false);
  // A wait that the server asks for is told in the log, for callers that show no progress notes.
  bool logs_waits = false;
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

struct HubPage {
  std::string text;
  std::string next;  // The path of the following page; empty for the last one.
};

// The answer of the hub to a question such as "/api/models/OWNER/REPO", of at most 64 MiB. Uses the
// hub, retries, timeout and progress of `options`, and fails like Fetch.
StatusOr<HubPage> AskHub(const std::string& path, const FetchOptions& options);

struct FilePiece {
  std::string bytes;
  uint64_t file_bytes = 0;  // The length of the whole file.
};

// `count` bytes of the file at `options.url` from `offset` on, or fewer at its end. Nothing is written
// to the disk. Fails like Fetch; kUnimplemented: the server cannot send this piece alone.
// REQUIRES: count > 0.
StatusOr<FilePiece> FetchBytes(const FetchOptions& options, uint64_t offset, uint64_t count);

}  // namespace kvasir

#endif  // KVASIR_IO_FETCH_H_
