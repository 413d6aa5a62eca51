#include "bucket/credentials.h"

#include <curl/curl.h>
#include <fcntl.h>
#include <poll.h>
#include <sys/wait.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cctype>
#include <chrono>
#include <csignal>
#include <nlohmann/json.hpp>
#include <optional>
#include <string_view>
#include <thread>
#include <utility>

#include "base/json.h"
#include "base/json_shape.h"
#include "bucket/s3_documents.h"
#include "io/curl_handle.h"
#include "io/descriptor.h"
#include "io/home_path.h"
#include "io/spawn.h"
#include "io/text_file.h"
#include "io/text_lines.h"

namespace kvasir {
namespace {

constexpr TimeUs kRefreshMarginUs = 300'000'000;
constexpr TimeUs kMinRefreshUs = 1'000'000;
constexpr int kMaxFetchSeconds = 20;
constexpr int kContainerAttempts = 3;
constexpr std::chrono::milliseconds kContainerPause{300};
constexpr size_t kMaxCredentialBytes = 65536;

// Starts a shell in a process group of its own. Its errors are discarded, because they may quote
// secrets. Returns 0 on failure.
pid_t StartShell(std::string command, int output) {
  return Spawn({.program = "/bin/sh",
                .arguments = {"/bin/sh", "-c", std::move(command)},
                .variables = OwnVariables(),
                .files = {kNullFile, output, kNullFile},
                .has_own_group = true})
      .value_or(0);
}

StatusOr<std::string> OutputOfCommand(const std::string& command, const std::stop_token& stop) {
  std::array<int, 2> ends = {-1, -1};
  const bool has_pipe = ::pipe2(ends.data(), O_CLOEXEC | O_NONBLOCK) == 0;
  const Descriptor reading(ends[0]), writing(ends[1]);
  const pid_t id = has_pipe ? StartShell(command, writing.get()) : 0;
  if (id == 0) return Internal("it cannot be started");
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::seconds(kMaxFetchSeconds);
  std::string output;
  int status = 0;
  for (bool has_ended = false; !has_ended;) {
    const bool is_late = stop.stop_requested() || std::chrono::steady_clock::now() > deadline;
    if (is_late || output.size() > kMaxCredentialBytes) {
      ::kill(-id, SIGKILL);
      ::waitpid(id, nullptr, 0);
      return Internal("it takes over {} seconds, or prints too much", kMaxFetchSeconds);
    }
    pollfd event = {reading.get(), POLLIN, 0};
    ::poll(&event, 1, /*timeout=*/10);
    has_ended = ::waitpid(id, &status, WNOHANG) != 0;
    std::string part(kMaxCredentialBytes, '\0');
    output.append(part, 0, std::max<ssize_t>(0, ::read(reading.get(), part.data(), part.size())));
  }
  if (status == 0) return output;
  return Internal("it has failed with exit code {}; run it in a shell to see why",
                  WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status));
}

// A line break would end the header that carries the text.
bool FitsHeader(std::string_view text) {
  return std::ranges::none_of(text, [](unsigned char c) { return std::iscntrl(c) != 0; });
}

StatusOr<std::string> ReplyOfContainer(const std::string& url, const std::stop_token& stop) {
  std::string token = FirstVariable({"AWS_CONTAINER_AUTHORIZATION_TOKEN"});
  const std::string token_file = FirstVariable({"AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"});
  if (!token_file.empty()) {
    KV_ASSIGN_OR_RETURN(const std::string text, ReadText(token_file));
    token = WithoutBlanks(text.substr(0, text.find('\n')));
  }
  if (!FitsHeader(token)) return InvalidArgument("its token has a control character");
  const CurlHandle curl = NewCurl();
  const auto set = [&curl](CURLoption option, auto value) {
    curl_easy_setopt(curl.get(), option, value);
  };
  std::string body;
  curl_slist* const headers = curl_slist_append(nullptr, ("Authorization: " + token).c_str());
  set(CURLOPT_URL, url.c_str());
  set(CURLOPT_HTTPHEADER, headers);
  set(CURLOPT_PROXY, "");
  set(CURLOPT_NOSIGNAL, 1L);
  set(CURLOPT_TIMEOUT, long{kMaxFetchSeconds / kContainerAttempts});
  set(CURLOPT_NOPROGRESS, 0L);
  set(CURLOPT_XFERINFODATA, &stop);
  set(
      CURLOPT_XFERINFOFUNCTION, +[](void* asked, curl_off_t, curl_off_t, curl_off_t, curl_off_t) {
        return static_cast<const std::stop_token*>(asked)->stop_requested() ? 1 : 0;
      });
  set(CURLOPT_WRITEDATA, &body);
  set(
      CURLOPT_WRITEFUNCTION, +[](char* bytes, size_t, size_t count, void* to) -> size_t {
        const std::string& all = static_cast<std::string*>(to)->append(bytes, count);
        return all.size() <= kMaxCredentialBytes ? count : 0;
      });
  const CURLcode result = curl_easy_perform(curl.get());
  curl_slist_free_all(headers);
  if (result != CURLE_OK) return Internal("{}", curl_easy_strerror(result));
  long status = 0;
  curl_easy_getinfo(curl.get(), CURLINFO_RESPONSE_CODE, &status);
  if (status != 200) return Internal("it answers with HTTP status {}", status);
  return body;
}

// The agent may start together with this process.
StatusOr<std::string> AskContainer(const std::string& url, const std::stop_token& stop) {
  for (int attempt = 1;; ++attempt) {
    StatusOr<std::string> reply = ReplyOfContainer(url, stop);
    if (reply.ok() || attempt == kContainerAttempts || stop.stop_requested()) return reply;
    std::this_thread::sleep_for(attempt * kContainerPause);
  }
}

StatusOr<AwsCredentials> AskSource(const CredentialSource& source, const std::stop_token& stop) {
  using Kind = CredentialSource::Kind;
  if (source.kind == Kind::kNone || source.kind == Kind::kKeys) return source.keys;
  const bool is_process = source.kind == Kind::kProcess;
  KV_ASSIGN_OR_RETURN(const std::string text, is_process ? OutputOfCommand(source.target, stop)
                                                         : AskContainer(source.target, stop));
  const Json json = HasSaneShape(text) ? ReadJson(text) : Json();
  AwsCredentials credentials = {TextMember(json, "AccessKeyId"),
                                TextMember(json, "SecretAccessKey"),
                                TextMember(json, is_process ? "SessionToken" : "Token")};
  if (credentials.key_id.empty() || credentials.secret.empty()) {
    return InvalidArgument("it gives no JSON object with AccessKeyId and SecretAccessKey");
  }
  const std::string expiration = TextMember(json, "Expiration");
  if (expiration.empty()) return credentials;
  const std::optional<TimeUs> expires_at = ParseIsoTime(expiration);
  if (!expires_at.has_value()) {
    return InvalidArgument("its Expiration is no time such as 2030-01-31T12:00:00Z");
  }
  credentials.expires_at = *expires_at;
  return credentials;
}

}  // namespace

StatusOr<AwsCredentials> FetchCredentials(const std::stop_token& stop) {
  KV_ASSIGN_OR_RETURN(const CredentialSource source, FindCredentialSource());
  StatusOr<AwsCredentials> credentials = AskSource(source, stop);
  if (!credentials.ok()) return WithPrefix(credentials.status(), source.name);
  if (FitsHeader(credentials->key_id + credentials->secret + credentials->token)) {
    return credentials;
  }
  return InvalidArgument("{}: a credential has a line break or another control character",
                         source.name);
}

RefreshedCredentials::RefreshedCredentials(AwsCredentials first, TimeUs now) {
  if (!first.key_id.empty()) Adopt(std::move(first), now);
}

void RefreshedCredentials::Adopt(AwsCredentials fresh, TimeUs now) {
  const TimeUs life_us = fresh.expires_at == kNever ? 2 * kRefreshMarginUs : fresh.expires_at - now;
  refresh_at_ = now + std::max({life_us - kRefreshMarginUs, life_us / 2, kMinRefreshUs});
  current_ = std::move(fresh);
  problem_.clear();
  pause_.Reset();
}

void RefreshedCredentials::Tend(TimeUs now) {
  if (!fetch_.valid()) {
    if (now < refresh_at_) return;
    fetch_ = std::async(std::launch::async, FetchCredentials, stop_.get_token());
    return;
  }
  if (fetch_.wait_for(std::chrono::seconds(0)) != std::future_status::ready) return;
  StatusOr<AwsCredentials> fresh = fetch_.get();
  if (fresh.ok() && !fresh->key_id.empty()) return Adopt(*std::move(fresh), now);
  problem_ =
      fmt::format("the bucket's credentials cannot be refreshed: {}",
                  fresh.ok() ? "their profile has none any more" : MessageOf(fresh.status()));
  refresh_at_ = now + pause_.Next();
}

}  // namespace kvasir
