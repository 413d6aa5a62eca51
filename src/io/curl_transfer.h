// CurlTransfer: asks a web server or the hub for one thing, until it has arrived or the patience ends.
//
// It knows redirects, the hub's token, pauses and the meaning of errors. A subclass chooses the range
// and takes the bytes: into a file (fetch.cc), or into memory (fetch_page.cc). Thread: one.
#ifndef KVASIR_IO_CURL_TRANSFER_H_
#define KVASIR_IO_CURL_TRANSFER_H_

#include <array>
#include <chrono>
#include <string>
#include <string_view>

#include "base/status.h"
#include "io/curl_handle.h"
#include "io/fetch.h"
#include "io/fetch_patience.h"

namespace kvasir {

class CurlTransfer {
 public:
  explicit CurlTransfer(const FetchOptions& options) : options_(options) {}
  virtual ~CurlTransfer() = default;

 protected:
  // One of these two comes first. The result is the URL of the options, whichever mirror serves it.
  StatusOr<std::string> AimAtUrl();
  Status AimAtHub(const std::string& path);
  // Repeats Attempt until it succeeds, fails for good, or fails too often without progress.
  Status AskUntilDone();

  // One request, redirects included. An empty `range` or `if_range` is not sent. The result says
  // whether the answer came to its end, or the subclass had enough.
  StatusOr<bool> Ask(const std::string& range, const std::string& if_range);
  // The error for an answer that lacks bytes, or that has the wrong status.
  Status CutOff() const;
  Status Refusal();
  long http_status() const;
  std::string Header(const char* name) const;
  // The address of the last request after redirects, without its query: signed links are secrets.
  std::string Here() const;

  // False if the user wants to stop.
  bool Report(const std::string& note = "") const {
    return !options_.progress || options_.progress(Progress(note));
  }
  static Status Stopped() { return MakeStatus(StatusCode::kCancelled, "stopped"); }

  // Calls Ask. OK if all has arrived.
  virtual Status Attempt() = 0;
  // Prepares the next attempt, and says what the failed one has achieved.
  virtual FetchPatience::Failure NoteFailure();
  // These two get each answer. An error ends the request.
  virtual Status CheckHead() = 0;
  virtual Status Take(std::string_view bytes) = 0;
  virtual bool has_announced_bytes() const = 0;
  virtual bool has_enough() const = 0;  // The rest of the answer is not read.
  virtual FetchProgress Progress(const std::string& note) const = 0;

  const FetchOptions& options_;
  Url url_;  // Where the requests go.

 private:
  void SetUpCurl();
  Status GiveUp(const Status& failure, int failure_count) const;
  Status Sleep(std::chrono::milliseconds time) const;
  StatusOr<bool> Perform();
  size_t OnBody(std::string_view bytes);
  int OnProgress();

  const CurlHandle curl_ = NewCurl();
  bool to_hub_ = false;
  std::chrono::seconds retry_after_{0};

  // The current request.
  bool head_seen_ = false;  // CheckHead was called.
  Status status_;           // Why it was ended, if this was not libcurl's decision.
  int curl_code_ = 0;
  std::array<char, 256> curl_error_{};
  std::chrono::steady_clock::time_point last_byte_;
};

}  // namespace kvasir

#endif  // KVASIR_IO_CURL_TRANSFER_H_
