#include "hub/repo_files.h"

#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <nlohmann/json.hpp>
#include <random>
#include <utility>

#include "base/json.h"
#include "base/json_shape.h"
#include "base/strings.h"
#include "hub/model_outline.h"
#include "io/text_file.h"
#include "io/text_lines.h"
#include "io/whole_file.h"
#include "model/config/encoders.h"

namespace kvasir {
namespace {

constexpr std::string_view kRepoFolderPrefix = "models--";
constexpr int kMaxListPages = 100;  // The hub lists 1,000 files on each.
constexpr size_t kSha1Digits = 40;
constexpr size_t kSha256Digits = 64;

bool IsHash(std::string_view text, size_t digits) {
  return text.size() == digits && text.find_first_not_of("0123456789abcdef") == std::string::npos;
}

Json ReadHubAnswer(const std::string& text) { return HasSaneShape(text) ? ReadJson(text) : Json(); }

Status MakeParentOf(const std::filesystem::path& path) {
  std::error_code error;
  std::filesystem::create_directories(path.parent_path(), error);
  if (!error) return OkStatus();
  return Internal("{}: cannot create the folder: {}; HF_HOME chooses another place",
                  path.parent_path().string(), error.message());
}

// Creates or replaces the link in one step.
Status LinkTo(const std::filesystem::path& target, const std::filesystem::path& link) {
  KV_RETURN_IF_ERROR(MakeParentOf(link));
  // Machines and containers that share the folder repeat process ids.
  const std::filesystem::path fresh =
      link.parent_path() / fmt::format(".link-{:08x}", std::random_device()());
  std::error_code error;
  std::filesystem::create_symlink(target.lexically_relative(link.parent_path()), fresh, error);
  if (!error) std::filesystem::rename(fresh, link, error);
  if (!error) return OkStatus();
  return Internal("{}: cannot create the link: {}; HF_HOME chooses another place", link.string(),
                  error.message());
}

std::map<std::string, RepoFiles::File> FilesBelow(const std::string& folder) {
  std::map<std::string, RepoFiles::File> files;
  std::error_code error;
  for (std::filesystem::recursive_directory_iterator it(folder, error), end; !error && it != end;
       it.increment(error)) {
    std::error_code no_file;
    const uint64_t bytes = it->file_size(no_file);
    if (!no_file) files[it->path().lexically_relative(folder)] = {"", bytes};
  }
  return files;
}

// The commits that have a snapshot and belong to no known revision, the newest first.
std::vector<std::string> UnnamedCommits(const std::string& root) {
  std::string named;
  for (const std::string& folder : {root + "/refs/", root + "/kvasir/"}) {
    for (const auto& [path, file] : FilesBelow(folder))
      named += ReadText(folder + path).value_or("");
  }
  std::vector<std::pair<std::filesystem::file_time_type, std::string>> dated;
  std::error_code error;
  for (std::filesystem::directory_iterator it(root + "/snapshots", error), end; !error && it != end;
       it.increment(error)) {
    const std::string commit = it->path().filename();
    if (named.find(commit) == std::string::npos)
      dated.emplace_back(it->last_write_time(error), commit);
  }
  std::sort(dated.rbegin(), dated.rend());
  std::vector<std::string> commits;
  for (const auto& [time, commit] : dated) {
    if (IsCommit(commit)) commits.push_back(commit);
  }
  return commits;
}

}  // namespace

RepoFiles::RepoFiles(const RepoName& name, const std::string& cache)
    : name_(name), root_(cache + "/" + CacheFolderOfRepo(name.repo)) {}

StatusOr<RepoFiles> RepoFiles::AtHub(const RepoName& name, const FetchOptions& options,
                                     Downloader download) {
  if (options.hub.cache.empty()) return InvalidArgument("there is no home folder; set HF_HOME");
  RepoFiles repo(name, options.hub.cache);
  repo.options_ = options;
  repo.download_ = std::move(download);
  const std::string api = "/api/models/" + name.repo;
  KV_ASSIGN_OR_RETURN(HubPage page,
                      AskHub(api + "/revision/" + WithEncodedSlashes(name.revision), options));
  const Json about = ReadHubAnswer(page.text);
  repo.commit_ = TextMember(about, "sha");
  repo.has_encoder_gguf_ =
      about.contains("gguf") && IsEncoder(TextMember(about["gguf"], "architecture"));
  if (!IsCommit(repo.commit_)) {
    return InvalidArgument("{} does not answer like a model hub; check HF_ENDPOINT and your proxy",
                           options.hub.endpoint);
  }
  const auto list = [&](const std::string& revision) -> Status {
    page.next = api + "/tree/" + revision + "?recursive=true&expand=false";
    for (int count = 0; !page.next.empty(); ++count) {
      if (count == kMaxListPages) return InvalidArgument("the hub's list of its files has no end");
      KV_ASSIGN_OR_RETURN(page, AskHub(page.next, options));
      KV_RETURN_IF_ERROR(repo.AddPage(page.text));
    }
    return OkStatus();
  };
  Status listed = list(repo.commit_);
  // Some mirrors list only branches. If the branch has moved meanwhile, a file's checksum shows it.
  if (listed.code() == StatusCode::kNotFound) listed = list(WithEncodedSlashes(name.revision));
  KV_RETURN_IF_ERROR(listed);
  return repo;
}

Status RepoFiles::AddPage(const std::string& text) {
  const Json list = ReadHubAnswer(text);
  if (!list.is_array()) return InvalidArgument("the hub's list of its files cannot be read");
  for (const Json& entry : list) {
    const std::string path = TextMember(entry, "path");
    const auto size = entry.find("size");
    if (TextMember(entry, "type") != "file" || !IsPlainRepoPath(path)) continue;
    if (size == entry.end() || !size->is_number_unsigned()) continue;
    const auto large = entry.find("lfs");
    const bool is_large = large != entry.end() && large->is_object();
    const std::string hash = TextMember(is_large ? *large : entry, "oid");
    const bool is_shown = IsHash(hash, is_large ? kSha256Digits : kSha1Digits);
    files_[path] = {is_shown ? hash : "", size->get<uint64_t>()};
  }
  return OkStatus();
}

std::vector<std::string> RepoFiles::CachedCommits() const {
  if (IsCommit(name_.revision)) return {name_.revision};
  const std::string newest = ReadText(root_ + "/refs/" + name_.revision).value_or("");
  const std::string lines = newest + "\n" + ReadText(NotePath("commits")).value_or("");
  std::vector<std::string> commits;
  for (const std::string_view line : TrimmedLines(lines)) {
    if (IsCommit(line) && std::ranges::count(commits, line) == 0) commits.emplace_back(line);
  }
  return commits;
}

std::vector<RepoFiles> RepoFiles::InCache(const RepoName& name, const std::string& cache) {
  std::vector<RepoFiles> snapshots;
  RepoFiles repo(name, cache);
  std::vector<std::string> commits = repo.CachedCommits();
  const size_t named_count = commits.size();
  // Other programs and earlier releases move a branch without a note.
  if (name.revision == RepoName().revision && !commits.empty()) {
    std::ranges::copy(UnnamedCommits(repo.root_), std::back_inserter(commits));
  }
  for (size_t i = 0; i < commits.size(); ++i) {
    repo.commit_ = commits[i];
    repo.is_unnamed_ = i >= named_count;
    repo.files_ = FilesBelow(repo.folder());
    if (!repo.files_.empty()) snapshots.push_back(repo);
  }
  return snapshots;
}

std::vector<std::string> RepoFiles::CachedRevisions(const std::string& repo,
                                                    const std::string& cache) {
  const RepoFiles usual({.repo = repo, .type = ""}, cache);
  std::vector<std::string> revisions = {usual.name_.revision};
  if (usual.CachedCommits().empty()) revisions = UnnamedCommits(usual.root_);
  for (const auto& [revision, file] : FilesBelow(usual.root_ + "/refs")) {
    if (revision != usual.name_.revision) revisions.push_back(revision);
  }
  return revisions;
}

bool RepoFiles::IsKept(const std::string& path) const {
  const auto found = files_.find(path);
  if (found == files_.end() || options_.force) return false;
  const File& file = found->second;
  const auto is_whole = [&file](const std::string& place) {
    std::error_code error;
    return std::filesystem::file_size(place, error) == file.bytes && !error;
  };
  return !download_ || is_whole(root_ + "/blobs/" + file.hash) || is_whole(folder() + "/" + path);
}

StatusOr<std::string> RepoFiles::Get(const std::string& path) const {
  const auto found = files_.find(path);
  if (found == files_.end()) {
    return NotFound("{} has no file {}", download_ ? "the repository" : folder(), path);
  }
  const File& file = found->second;
  const auto is_whole = [&](const std::string& place) {
    std::error_code error;
    return !options_.force && std::filesystem::file_size(place, error) == file.bytes && !error;
  };
  std::string link = folder() + "/" + path;
  if (!download_ || is_whole(link)) return link;
  // The hub shows the checksums of a gated model only to those who may download it.
  if (file.hash.empty()) return options_.hub.Refusal(401, "GatedRepo", "");
  const std::string blob = root_ + "/blobs/" + file.hash;
  const bool was_there = access(blob.c_str(), F_OK) == 0;
  if (!is_whole(blob)) {
    FetchOptions options = options_;
    options.url = UrlOf(path);
    options.folder = root_ + "/blobs";
    options.name = file.hash;
    (file.hash.size() == kSha256Digits ? options.sha256 : options.git_sha1) = file.hash;
    options.force = options.force || was_there;  // It has been cut short.
    options.must_be_gguf = false;
    KV_RETURN_IF_ERROR(download_(options).status());
  }
  KV_RETURN_IF_ERROR(LinkTo(blob, link));
  return link;
}

std::string RepoFiles::UrlOf(const std::string& path) const {
  return fmt::format("hf:{}@{}/{}", name_.repo, commit_, path);
}

StatusOr<std::string> RepoFiles::GetHeader(const std::string& path, ModelOutline& outline) const {
  if (IsKept(path) || !files_.contains(path)) return Get(path);
  FetchOptions options = options_;
  options.url = UrlOf(path);
  KV_RETURN_IF_ERROR(outline.AddRemote(path, options));
  return outline.folder() + "/" + path;
}

Status RepoFiles::Outline(const std::vector<std::string>& weights, ModelOutline& outline) const {
  for (const std::string& path : weights) KV_RETURN_IF_ERROR(GetHeader(path, outline).status());
  for (const auto& [path, file] : files_) {
    const std::string place = folder() + "/" + path;
    std::error_code error;
    if (std::filesystem::file_size(place, error) == file.bytes && !error)
      KV_RETURN_IF_ERROR(outline.AddLink(path, place));
  }
  return OkStatus();
}

std::string RepoFiles::NotePath(const char* ending) const {
  return fmt::format("{}/kvasir/{}.{}", root_, name_.revision, ending);
}

Status RepoFiles::Remember() const {
  const std::string path = root_ + "/refs/" + name_.revision;
  const std::string last = ReadText(path).value_or("");
  if (name_.revision == commit_ || last == commit_) return OkStatus();
  const std::string earlier = ReadText(NotePath("commits")).value_or("");
  KV_RETURN_IF_ERROR(
      KeepText(NotePath("commits"), fmt::format("{}\n{}\n{}", commit_, last, earlier)));
  return KeepText(path, commit_);
}

std::string RepoFiles::UsualType() const { return ReadText(NotePath("type")).value_or(""); }

void RepoFiles::SetUsualType(const std::string& type) const {
  KeepText(NotePath("type"), type).IgnoreError();  // A read-only cache cannot get other types.
}

std::string CacheFolderOfRepo(const std::string& repo) {
  return std::string(kRepoFolderPrefix) + ReplaceAll(repo, "/", "--");
}

std::string RepoOfCacheFolder(const std::string& folder) {
  if (!folder.starts_with(kRepoFolderPrefix)) return "";
  std::string repo = folder.substr(kRepoFolderPrefix.size());
  const size_t at = repo.find("--");
  return at == std::string::npos ? "" : repo.replace(at, 2, "/");
}

bool IsCommit(std::string_view revision) { return IsHash(revision, kSha1Digits); }

std::string CommitInPath(const std::string& path) {
  constexpr std::string_view kSnapshots = "/snapshots/";
  const size_t at = path.rfind(kSnapshots);
  return at == std::string::npos ? "" : path.substr(at + kSnapshots.size(), kSha1Digits);
}

Status KeepText(const std::string& path, const std::string& text) {
  if (ReadText(path).value_or("") == text) return OkStatus();
  KV_RETURN_IF_ERROR(MakeParentOf(path));
  return WriteWholeFile(path, text);
}

}  // namespace kvasir
