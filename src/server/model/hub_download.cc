#include "server/model/hub_download.h"

#include <algorithm>
#include <atomic>
#include <memory>
#include <optional>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "io/log.h"
#include "io/mapped_parts.h"
#include "io/terminal.h"
#include "server/model/encoder_flags.h"
#include "server/model/pull_progress.h"

namespace kvasir {
namespace {

// A small file shows only why it waits.
StatusOr<FetchResult> PullFile(FetchOptions options, bool quiet, bool is_small = false) {
  PullProgress progress(quiet);
  options.progress = [&progress, is_small](const FetchProgress& now) {
    if (!is_small || !now.note.empty()) progress.Update(now);
    return !Interrupted().load();
  };
  StatusOr<FetchResult> result = Fetch(options);
  if (result.ok() && !is_small) progress.Finish(*result);
  return result;
}

}  // namespace

StatusOr<std::string> PullUrl(FetchOptions options, bool quiet) {
  const size_t query = std::min(options.url.find_first_of("?#"), options.url.size());
  const std::string rest = options.url.substr(query);
  const std::optional<PartName> part = ReadPartName(std::string_view(options.url).substr(0, query));
  // A checksum or a name can only be meant for one file.
  const bool one =
      !part || !options.sha256.empty() || !options.name.empty() || part->count > kMaxFileParts;
  std::string named;
  for (uint32_t number = 1; number <= (one ? 1 : part->count); ++number) {
    if (!one) options.url = NameOfPart(*part, number) + rest;
    KV_ASSIGN_OR_RETURN(const FetchResult result, PullFile(options, quiet));
    if (one || number == part->number) named = result.path;
  }
  return named;
}

bool IsHubDown(const Status& status) {
  return absl::IsUnavailable(status) || absl::IsDeadlineExceeded(status);
}

FetchOptions Impatient(FetchOptions options) {
  options.retries = 0;
  options.idle_timeout = std::min(options.idle_timeout, kHubPatience);
  return options;
}

StatusOr<RepoFiles> AskForFiles(const RepoName& name, FetchOptions options, bool quiet) {
  constexpr TimeUs kLongWaitUs = 3'000'000, kHubRestUs = 600'000'000;
  static std::atomic<TimeUs> silent_until{0};
  const TimeUs asked_at = SteadyClock().Now();
  if (options.retries == 0 && asked_at < silent_until.load())
    return MakeStatus(StatusCode::kUnavailable, "the hub did not answer an earlier request");
  options.progress = [waiting = std::make_shared<PullProgress>(quiet)](const FetchProgress& now) {
    if (!now.note.empty()) waiting->Update(now);
    return !Interrupted().load();
  };
  const auto download = [repo = name.repo, quiet](const FetchOptions& file) {
    const std::string_view path = std::string_view(file.url).substr(EndOfRepository(file.url) + 1);
    if (!quiet) PrintError("downloading {} from {}\n", path, repo);
    // Progress is worth showing only for the weights.
    return PullFile(file, quiet, /*is_small=*/file.sha256.empty());
  };
  StatusOr<RepoFiles> repo = RepoFiles::AtHub(name, options, download);
  const TimeUs now = SteadyClock().Now();
  silent_until.store(IsHubDown(repo.status()) && now - asked_at >= kLongWaitUs ? now + kHubRestUs
                                                                               : 0);
  return repo;
}

Status GetCompanions(const RepoFiles& repo, const std::string& file, Companions with,
                     ModelPath* model, ModelOutline* outline) {
  if (with.encoder) {
    const StatusOr<std::string> path = GetRepoCompanion(repo, Companion::kEncoder, file, outline);
    if (path.status().code() == StatusCode::kCancelled) return path.status();
    WarnOfNoImages(WithPrefix(path.status(), "its encoder cannot be fetched"));
    model->encoder = path.value_or("");
  }
  if (with.head) {
    const StatusOr<std::string> path = GetRepoCompanion(repo, Companion::kHead, file, outline);
    if (path.status().code() == StatusCode::kCancelled) return path.status();
    if (!path.ok())
      LogLine(fmt::format("warning: the model's MTP head cannot be fetched: {}",
                          MessageOf(path.status())));
    model->head = path.value_or("");
  }
  return OkStatus();
}

Status AddCompanionsOfFile(const RepoFile& file, bool may_download, Companions with,
                           ModelPath* model, ModelOutline* outline) {
  FetchOptions options;
  KV_ASSIGN_OR_RETURN(options.hub, HubAccess::FromEnvironment());
  const std::vector<RepoFiles> cache = RepoFiles::InCache(file.name, options.hub.cache);
  model->encoder = FindCachedCompanion(cache, Companion::kEncoder, file.path);
  model->head = FindCachedCompanion(cache, Companion::kHead, file.path);
  with = {with.encoder && model->encoder.empty(), with.head && model->head.empty()};
  if (!may_download || options.hub.offline || (!with.encoder && !with.head)) return OkStatus();
  const StatusOr<RepoFiles> repo = AskForFiles(file.name, Impatient(options), /*quiet=*/false);
  if (repo.status().code() == StatusCode::kCancelled) return repo.status();
  if (!repo.ok()) {
    LogLine(fmt::format("cannot look for an mmproj file or an MTP head in {}: {}", file.name.repo,
                        MessageOf(repo.status())));
    return OkStatus();
  }
  KV_RETURN_IF_ERROR(GetCompanions(*repo, file.path, with, model, outline));
  const bool has_more =
      (with.encoder && !model->encoder.empty()) || (with.head && !model->head.empty());
  return has_more && outline == nullptr ? RememberWithDownloads(*repo) : OkStatus();
}

}  // namespace kvasir
