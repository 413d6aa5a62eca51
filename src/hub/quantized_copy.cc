#include "hub/quantized_copy.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <xxhash.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <optional>
#include <string_view>
#include <utility>
#include <vector>

#include "base/strings.h"
#include "hub/adapted_folder.h"
#include "hub/file_names.h"
#include "hub/model_source.h"
#include "hub/repo_files.h"
#include "hub/repo_model.h"
#include "hub/source_digest.h"
#include "io/file_lock.h"
#include "io/log.h"
#include "io/read_faults.h"
#include "io/terminal.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

// With the weights, these files decide the name of a quantized folder. Never change the list, or kept
// files are not found again. Newer kinds of files need no place here: settings are read at each start.
// clang-format off
constexpr std::string_view kFingerprintedFiles[] = {
    "config.json", "tokenizer.json", "tokenizer_config.json", "generation_config.json",
    "chat_template.jinja", "chat_template.json", "special_tokens_map.json",
    "model.safetensors.index.json"};
// clang-format on

// The whole note of a copy without a source. An empty note may be that of an interrupted release 0.6.0.
constexpr const char* kUnusedNote = "unused";
// Follows the version in the checksum notes that 0.13.0 has written on a network file system.
constexpr const char* kHeldMark = " held";

std::string Fingerprint(std::string_view facts) {
  return fmt::format("{:016x}", XXH3_64bits(facts.data(), facts.size()));
}

// Empty if the file cannot be read.
std::string PiecewiseFingerprints(const std::string& path) {
  std::string sums;
  std::vector<char> buffer(size_t{1} << 20);
  for (std::ifstream file(path); !file.eof();) {
    if (!file.read(buffer.data(), std::ssize(buffer)) && !file.eof()) return "";
    sums += Fingerprint({buffer.data(), static_cast<size_t>(file.gcount())});
  }
  return sums;
}

// Changes when the file does. Empty if there is no such file.
std::string FactsOfFile(const std::filesystem::path& path, bool is_in_repo,
                        bool has_canonical_folder = false) {
  const std::string version = VersionOfFile(path);
  if (version.empty()) return "";
  std::error_code error;
  const bool is_canonical = has_canonical_folder && !std::filesystem::is_symlink(path, error);
  const std::filesystem::path content =
      is_canonical ? path : std::filesystem::canonical(path, error);
  const std::string name = path.filename();
  // In the hub's cache, a file's name is its checksum.
  if (is_in_repo && content.filename() != name) {
    return fmt::format("{} {}\n", name, content.filename().string());
  }
  return fmt::format("{} {} {}\n", name, content.string(), version);
}

bool IsFingerprinted(const std::filesystem::path& path) {
  return path.native().ends_with(".safetensors") ||
         std::ranges::count(kFingerprintedFiles, path.filename().native()) > 0;
}

std::vector<std::filesystem::path> AddedWeightsOf(const std::string& folder,
                                                  std::vector<std::filesystem::path> entries) {
  const std::filesystem::path own = AdapterOf(folder);
  std::vector<std::filesystem::path> paths;
  std::ranges::copy(EntriesOf(own), std::back_inserter(entries));
  if (!own.empty()) paths = {own / kAdapterConfigFile, own / kAdapterWeightsFile};
  for (const std::filesystem::path& path : entries) {
    if (path.native().ends_with("_Dense") || path.native().ends_with("_LayerNorm"))
      paths.push_back(path / "model.safetensors");
  }
  return paths;
}

bool HaveSameTensors(const std::string& path, const std::string& other_path) {
  const auto one = ModelSource::Open(path), other = ModelSource::Open(other_path);
  if (!one.ok() || !other.ok()) return false;
  const auto is_same = [&](const GgufTensor& a, const GgufTensor& b) {
    const bool same = a.name == b.name && a.format == b.format && a.dim_count == b.dim_count &&
                      std::ranges::equal(a.dims, b.dims) &&
                      std::memcmp(a.bytes.data(), b.bytes.data(), a.bytes.size()) == 0;
    (*one)->ReleasePages(a.bytes);
    (*other)->ReleasePages(b.bytes);
    return same;
  };
  return std::ranges::equal((*one)->gguf().tensors(), (*other)->gguf().tensors(), is_same);
}

std::vector<std::string> LinesOfNote(const std::string& path) {
  std::vector<std::string> lines;
  std::ifstream note(path);
  for (std::string line; std::getline(note, line);) lines.push_back(line);
  return lines;
}

std::string SourcesPath(const std::string& copy) { return copy + ".sources"; }
std::string RevisionsPath(const std::string& copy) { return copy + ".revisions"; }
// Its lines are the copy's checksum, a checksum of that line, and the version that was last verified.
std::string ChecksumPath(const std::string& copy) { return copy + ".checksum"; }

std::string OwnSettingsPath(const std::string& copy, const std::string& folder) {
  return fmt::format("{}.{}.settings", copy, Fingerprint(folder));
}

int64_t ModifiedNs(const std::string& path) {
  struct stat file = {};
  (void)::stat(path.c_str(), &file);
  return file.st_mtim.tv_sec * 1'000'000'000 + file.st_mtim.tv_nsec;
}

void SetModifiedNs(const std::string& path, int64_t ns) {
  const timespec dates[] = {{0, UTIME_OMIT}, {ns / 1'000'000'000, ns % 1'000'000'000}};
  (void)::utimensat(AT_FDCWD, path.c_str(), dates, 0);
}

Status WriteSources(const std::string& copy, const std::vector<CopySource>& sources) {
  std::string note;
  for (const CopySource& source : sources) note += source.Line() + '\n';
  KV_RETURN_IF_ERROR(KeepText(SourcesPath(copy), note.empty() ? kUnusedNote : note));
  // A last line without times has the note's date, which must not make this copy the newest.
  if (!sources.empty()) SetModifiedNs(SourcesPath(copy), sources.back().noted_ns);
  return OkStatus();
}

// The other parts and the companions of a file lie beside its link, so that is not followed.
std::filesystem::path WholePathOfFile(const std::string& file) {
  std::error_code error;
  const std::filesystem::path path = std::filesystem::absolute(file, error);
  const std::filesystem::path normal = path.lexically_normal();
  if (normal == path || std::filesystem::equivalent(normal, path, error)) return normal;
  // It has ".." after a link to a folder.
  return std::filesystem::canonical(path.parent_path(), error) / path.filename();
}

bool HasWritableFolder(const std::filesystem::path& file) {
  return ::access(file.parent_path().c_str(), W_OK) == 0;
}

// Notes the checksum of the copy as it is now. Fails if that is not `expected`, unless that is empty.
bool SealCopy(const std::string& copy, const std::string& expected) {
  const std::string version = VersionOfFile(copy), sums = PiecewiseFingerprints(copy);
  const std::string sum = Fingerprint(sums);
  if (sums.empty() || (!expected.empty() && sum != expected)) return false;
  // Without the note, the next start reads the copy again.
  KeepText(ChecksumPath(copy), fmt::format("{}\n{}\n{}\n", sum, Fingerprint(sum), version))
      .IgnoreError();
  return true;
}

// For a copy without a checksum. Release 0.6.0 noted the digest of its tensors at the first load.
bool HasItsFirstTensors(const std::string& copy) {
  const StatusOr<std::unique_ptr<ModelSource>> source = ModelSource::Open(copy);
  if (!source.ok()) return source.status().code() == StatusCode::kResourceExhausted;
  CachedDigest note;
  std::ifstream file(QuantizedCopy::CheckedPath(copy));
  if (!file.read(reinterpret_cast<char*>(&note), sizeof(note)) || note.HoldsFor(**source))
    return true;
  WorkerTeam team(1);
  return HashSource(**source, team) == note.digest;
}

}  // namespace

QuantizedCopy::QuantizedCopy(std::string models_folder, const std::string& folder, std::string repo,
                             std::string type)
    : models_folder_(std::move(models_folder)), repo_(std::move(repo)), type_(std::move(type)) {
  std::error_code error;
  const bool is_repo = !repo_.empty();
  is_file_ = std::filesystem::is_regular_file(folder, error);
  const std::filesystem::path whole =
      is_file_ ? WholePathOfFile(folder) : std::filesystem::canonical(folder, error);
  std::string all, weights, adapter;
  if (is_file_) {
    for (const auto& path : PartsOfFile(folder)) weights += FactsOfFile(path, is_repo);
    all = weights;
  }
  const std::vector<std::filesystem::path> entries = EntriesOf(whole);
  for (const auto& path : AddedWeightsOf(folder, entries)) adapter += FactsOfFile(path, is_repo);
  for (const std::filesystem::path& path : entries) {
    if (!IsFingerprinted(path)) continue;
    const std::string facts = FactsOfFile(path, is_repo, /*has_canonical_folder=*/true);
    all += facts;
    if (path.extension() == ".safetensors") weights += facts;
  }
  folder_ = whole;
  home_ = models_folder_ + "/quantized/" +
          (is_repo ? CacheFolderOfRepo(repo_) : whole.filename().string());
  new_path_ = fmt::format("{}/{}-{}.gguf", home_, type_, Fingerprint(all + adapter));
  version_ =
      Fingerprint(weights + ReadText(folder + "/model.safetensors.index.json").value_or("")) + " " +
      Fingerprint(ReadText(folder + "/config.json").value_or("") + adapter);
}

std::vector<std::string> QuantizedCopy::Siblings() const {
  std::vector<std::string> copies;
  for (const std::filesystem::path& path : EntriesOf(home_)) {
    if (path.extension() == ".gguf" && path.filename().native().starts_with(type_ + "-"))
      copies.push_back(path);
  }
  return copies;
}

std::vector<std::pair<std::string, CopySource>> QuantizedCopy::History() const {
  std::vector<std::pair<std::string, CopySource>> history;
  if (!repo_.empty()) return history;
  for (const std::string& copy : Siblings()) {
    for (const CopySource& source : SourcesOf(copy)) {
      if (source.folder == folder_) history.emplace_back(copy, source);
    }
  }
  std::ranges::stable_sort(history, {}, [](const auto& one) { return one.second.noted_ns; });
  return history;
}

bool QuantizedCopy::NeedsNote(const std::string& copy) const {
  if (!repo_.empty())
    return std::ranges::count(SourcesOf(copy), version_, &CopySource::version) == 0;
  const auto is_it = [&](const auto& one) {
    return one.first == copy && one.second.version == version_ &&
           one.second.state != CopySource::State::kUnknown;
  };
  const auto history = History();
  return std::ranges::none_of(history, is_it) || history.back().first != copy;
}

std::string QuantizedCopy::Path() const {
  for (const std::string& copy : Siblings()) {
    if (std::ranges::count(SourcesOf(copy), version_, &CopySource::version) > 0) return copy;
  }
  return new_path_;
}

// A fingerprint of the bytes that `version_` stands for. Empty if they are unreadable or have changed
// since, and in a repository, where the names of files are their checksums.
std::string QuantizedCopy::HashContent() const {
  if (!repo_.empty()) return "";
  std::string sums;
  const std::vector<std::filesystem::path> entries = EntriesOf(folder_);
  std::vector<std::filesystem::path> paths =
      is_file_ ? PartsOfFile(folder_) : AddedWeightsOf(folder_, entries);
  for (const std::filesystem::path& path : entries) {
    const std::string name = path.filename();
    if (path.extension() == ".safetensors" || name == "config.json" ||
        name.ends_with(".index.json"))
      paths.push_back(path);
  }
  for (const std::filesystem::path& path : paths) {
    const std::string own = PiecewiseFingerprints(path);
    if (own.empty()) return "";
    sums.append(path.filename()).append(own);
  }
  return QuantizedCopy("", folder_, "", type_).version_ == version_ ? Fingerprint(sums) : "";
}

// As Path, but also finds a copy after chmod or chown. Sets `content` only if a copy exists.
std::string QuantizedCopy::FindByContent(std::string* content) const {
  for (const std::string& copy : Siblings()) {
    if (content->empty()) *content = HashContent();
    if (content->empty()) break;
    if (std::ranges::count(SourcesOf(copy), *content, &CopySource::content) > 0) return copy;
  }
  return Path();
}

StatusOr<std::string> QuantizedCopy::Get(const Writer& write) const {
  const std::string path = Path();
  MarkRebuildable(path);
  if (!NeedsNote(path) && IsIntact(path)) return path;
  std::unique_ptr<WriterLock> lock;
  std::error_code error;
  do {  // Another process may remove the empty folder meanwhile.
    std::filesystem::create_directories(home_, error);
    if (error) {
      return Internal("{}: cannot create the folder: {}; --models-dir chooses another place", home_,
                      error.message());
    }
    lock = Lock(home_, /*waits=*/true);
  } while (lock == nullptr && errno == ENOENT);
  if (lock == nullptr && errno == EWOULDBLOCK) return MakeStatus(StatusCode::kCancelled, "stopped");
  const auto has_lost_lock = [&lock] { return lock != nullptr && !lock->IsHeld(); };
  // The folder may have changed during the wait.
  StatusOr<std::string> kept =
      QuantizedCopy(models_folder_, folder_, repo_, type_).GetLocked(write, has_lost_lock);
  if (kept.ok() || !has_lost_lock() || Interrupted().load()) return kept;
  lock.reset();
  return Get(write);
}

StatusOr<std::string> QuantizedCopy::GetLocked(const Writer& write,
                                               const LostLock& has_lost_lock) const {
  if (folder_.empty()) return NotFound("the model's folder was removed before it was quantized");
  std::string path = Path(), content;
  if (VersionOfFile(path).empty()) path = FindByContent(&content);
  if (!IsIntact(path)) {
    KV_ASSIGN_OR_RETURN(path, Write(path, write, has_lost_lock));
    content.clear();  // The folder may have changed meanwhile.
  }
  // In a read-only folder the copy is still found by its name.
  if (!NeedsNote(path) || !HasWritableFolder(path)) return path;
  Note(path, content);
  if (!IsUnused(path)) return path;
  return ResourceExhausted("{}: cannot be written; make room, or choose another --models-dir",
                           SourcesPath(path));
}

// Returns `path`, or an earlier copy that has the same tensors.
StatusOr<std::string> QuantizedCopy::Write(const std::string& path, const Writer& write,
                                           const LostLock& has_lost_lock) const {
  const bool is_new = VersionOfFile(path).empty();
  // Until its source is noted, the copy must not look like one of release 0.3.0.
  if (is_new) KeepText(SourcesPath(path), kUnusedNote).IgnoreError();
  const auto discard = [&path] {
    for (const std::string& file : {path, ChecksumPath(path), SourcesPath(path)})
      ::unlink(file.c_str());
  };
  const Status written = write(path, has_lost_lock);
  if (has_lost_lock()) return MakeStatus(StatusCode::kCancelled, "stopped");
  if (!written.ok() && is_new) discard();
  KV_RETURN_IF_ERROR(written);
  SealCopy(path, "");
  if (!is_new || is_file_) return path;
  for (const std::string& copy : Siblings()) {
    if (copy == path || !HaveSameTensors(path, copy) || !IsIntact(copy)) continue;
    discard();
    return copy;
  }
  return path;
}

void QuantizedCopy::Note(const std::string& copy, std::string content) const {
  using State = CopySource::State;
  constexpr size_t kMaxEarlierContents = 64;
  const int64_t now_ns =
      std::chrono::nanoseconds(std::chrono::system_clock::now().time_since_epoch()).count();
  CopySource own = {version_, std::move(content), folder_, now_ns, now_ns, /*has_times=*/true};
  std::vector<CopySource> sources = SourcesOf(copy);
  const auto history = History();
  if (repo_.empty()) own.state = State::kNew;
  bool was_here = false;
  for (const auto& [sibling, source] : history) {
    own.first_ns = std::min(own.first_ns, source.first_ns);
    own.noted_ns = std::max(own.noted_ns, source.noted_ns + 1);  // A clock may be set back.
    if (source.version == version_ && own.content.empty()) own.content = source.content;
    if (sibling != copy) continue;
    was_here = true;
    own.is_kept |= source.is_kept;
    if (!source.is_unproven()) own.state = State::kRan;
  }
  if (own.content.empty()) own.content = HashContent();
  if (!history.empty()) {
    const CopySource& last = history.back().second;
    own.earlier = last.earlier;
    if (!last.content.empty() && last.content != own.content) own.earlier.push_back(last.content);
    was_here |= std::erase(own.earlier, own.content) > 0;
    if (own.earlier.size() > kMaxEarlierContents) own.earlier.erase(own.earlier.begin());
  }
  if (was_here && history.back().first != copy) {
    own.is_kept = true;
    const auto keep = [](CopySource& source) { source.is_kept |= source.state == State::kRan; };
    WarnIfNotKept(history.back().first, EditSources(history.back().first, folder_, keep));
  }
  std::erase_if(sources, [this](const CopySource& source) {
    return source.has_times && source.folder == folder_ && source.version == version_;
  });
  sources.push_back(std::move(own));
  WriteSources(copy, sources).IgnoreError();
}

std::vector<CopySource> QuantizedCopy::SourcesOf(const std::string& copy) {
  const std::vector<std::string> lines = LinesOfNote(SourcesPath(copy));
  std::vector<CopySource> sources;
  for (const std::string& line : lines) {
    std::optional<CopySource> source = CopySource::Parse(line);
    if (!source.has_value()) continue;
    if (!source->has_times) {
      // Release 0.6.0 gave the name of a shared copy to the folder of its last line.
      source->first_ns = ModifiedNs(copy) - std::ssize(sources);
      source->noted_ns = ModifiedNs(&line == &lines.back() ? SourcesPath(copy) : copy);
    }
    sources.push_back(*std::move(source));
  }
  return sources;
}

std::string QuantizedCopy::FolderOf(const std::string& copy) {
  const std::vector<CopySource> sources = SourcesOf(copy);
  return sources.empty() ? "" : sources.back().folder;
}

std::string QuantizedCopy::SettingsPath(const std::string& copy, const std::string& folder) {
  std::error_code error;
  const std::string whole = std::filesystem::weakly_canonical(folder, error);
  const std::string own = OwnSettingsPath(copy, whole);
  const std::vector<CopySource> sources = SourcesOf(copy);
  const bool is_further = !sources.empty() && sources.front().folder != whole &&
                          NameOf(copy).find('/') == std::string::npos && !LacksWeights(whole);
  return is_further || std::filesystem::exists(own, error) ? own : copy + ".settings";
}

bool QuantizedCopy::IsIntact(const std::string& copy) {
  const std::vector<std::string> note = LinesOfNote(ChecksumPath(copy));
  if (note.size() == 3 && note[1] == Fingerprint(note[0])) {
    const std::string version = VersionOfFile(copy);
    return note[2] == version || note[2] == version + kHeldMark || SealCopy(copy, note[0]);
  }
  return HasItsFirstTensors(copy) && (!HasWritableFolder(copy) || SealCopy(copy, ""));
}

void QuantizedCopy::Distrust(const std::string& copy) {
  // A copy of release 0.6.0 may have been damaged before it got its checksum. Its digest is older.
  ::unlink(ChecksumPath(copy).c_str());
  (void)::utimensat(AT_FDCWD, copy.c_str(), nullptr, 0);
}

std::unique_ptr<WriterLock> QuantizedCopy::Lock(const std::string& home, bool waits) {
  constexpr int kQuietAttempts = 10;  // Most holders only change a note.
  auto lock = std::make_unique<WriterLock>(home, WriterLock::Target::kFolder);
  int attempts = 0;
  const int error = lock->Take([&] {
    if (++attempts == kQuietAttempts) LogLine("waiting for another process that writes to " + home);
    return waits && !Interrupted().load();
  });
  if (error != 0) lock.reset();
  errno = error;
  return lock;
}

Status QuantizedCopy::Release(const std::string& copy, const std::string& folder) {
  std::vector<CopySource> sources = SourcesOf(copy);
  std::erase_if(sources, [&folder](const CopySource& source) { return source.folder == folder; });
  KV_RETURN_IF_ERROR(WriteSources(copy, sources));
  ::unlink(OwnSettingsPath(copy, folder).c_str());
  return OkStatus();
}

Status QuantizedCopy::EditSources(const std::string& copy, const std::string& folder,
                                  const std::function<void(CopySource&)>& edit) {
  std::vector<CopySource> sources = SourcesOf(copy);
  // A note that cannot be read must not become that of an unused copy.
  if (sources.empty()) return NotFound("{}: has no sources", copy);
  for (CopySource& source : sources) {
    if (source.folder == folder) edit(source);
  }
  return WriteSources(copy, sources);
}

void QuantizedCopy::WarnIfNotKept(const std::string& copy, const Status& status) {
  if (status.ok() || !HasWritableFolder(copy)) return;
  LogOnce(
      fmt::format("warning: {} could not be marked as kept, so newer weights may replace it: {}",
                  copy, MessageOf(status)));
}

Status QuantizedCopy::Share(const std::string& copy, const std::string& folder,
                            const std::string& other) {
  std::vector<CopySource> sources = SourcesOf(copy);
  if (std::ranges::count(sources, other, &CopySource::folder) > 0) return OkStatus();
  const auto last =
      std::ranges::find(sources.rbegin(), sources.rend(), folder, &CopySource::folder);
  if (last == sources.rend()) return NotFound("{}: is no copy of {}", copy, folder);
  std::error_code error;  // A copy of a file has no settings.
  std::filesystem::copy_file(SettingsPath(copy, folder), OwnSettingsPath(copy, other), error);
  sources.push_back({last->version, last->content, other, last->first_ns, last->noted_ns,
                     /*has_times=*/true, last->state});
  return WriteSources(copy, sources);
}

bool QuantizedCopy::IsUnused(const std::string& copy) {
  return LinesOfNote(SourcesPath(copy)) == std::vector<std::string>{kUnusedNote};
}

std::unique_ptr<Descriptor> QuantizedCopy::Hold(const std::string& path) {
  std::error_code error;
  if (std::filesystem::canonical(path, error).parent_path().parent_path().filename() != "quantized")
    return nullptr;
  auto file = std::make_unique<Descriptor>(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
  HoldFile(file->get());
  return file;
}

bool QuantizedCopy::IsKept(const std::string& path, const std::string& models_folder) {
  std::error_code error;
  const std::filesystem::path file = std::filesystem::canonical(path, error);
  return file.extension() == ".gguf" &&
         std::filesystem::equivalent(file.parent_path().parent_path(), models_folder + "/quantized",
                                     error);
}

std::string QuantizedCopy::NameOf(const std::string& copy) {
  const std::string home = std::filesystem::path(copy).parent_path().filename();
  const std::string file = std::filesystem::path(copy).filename();
  const std::string repo = RepoOfCacheFolder(home);
  return (repo.empty() ? home : repo) + ":" + file.substr(0, file.rfind('-'));
}

std::vector<std::string> QuantizedCopy::InputsOf(const std::string& folder) {
  const std::vector<std::filesystem::path> entries = EntriesOf(folder);
  std::vector<std::filesystem::path> paths =
      entries.empty() ? PartsOfFile(folder) : AddedWeightsOf(folder, entries);
  std::ranges::copy_if(entries, std::back_inserter(paths), IsFingerprinted);
  return {paths.begin(), paths.end()};
}

bool QuantizedCopy::LacksWeights(const std::string& folder) {
  std::error_code error;
  if (folder.empty() || std::filesystem::is_regular_file(folder, error)) return false;
  const std::string adapter = AdapterOf(folder);
  if (!adapter.empty() && !std::filesystem::exists(adapter + "/" + kAdapterWeightsFile, error))
    return true;
  // The files of a snapshot or an adapted folder are links, which outlast their targets.
  const auto has_weights = [&error](const std::filesystem::path& file) {
    return file.extension() == ".safetensors" && std::filesystem::exists(file, error);
  };
  return !std::filesystem::exists(folder + "/config.json", error) ||
         std::ranges::none_of(EntriesOf(folder), has_weights);
}

std::vector<std::string> QuantizedCopy::RevisionsOf(const std::string& copy) {
  return LinesOfNote(RevisionsPath(copy));
}

void QuantizedCopy::NoteRevision(const std::string& copy, const std::string& revision) {
  // The copy that a branch has left keeps the name of its commit.
  for (const std::filesystem::path& other : EntriesOf(std::filesystem::path(copy).parent_path())) {
    if (other.extension() != ".gguf" || other == copy || NameOf(other) != NameOf(copy)) continue;
    std::vector<std::string> revisions = RevisionsOf(other);
    if (std::erase(revisions, revision) == 0) continue;
    revisions.push_back(CommitInPath(FolderOf(other)));
    std::ofstream(RevisionsPath(other)) << JoinTexts(revisions, "\n") << '\n';
  }
  if (std::ranges::count(RevisionsOf(copy), revision) > 0) return;
  std::ofstream(RevisionsPath(copy), std::ios::app) << revision << '\n';
}

std::string QuantizedCopy::BindToSnapshot(const std::string& copy, const std::string& hub_cache) {
  const std::optional<RepoName> name = ParseRepoName("hf:" + NameOf(copy));
  if (!name.has_value()) return FolderOf(copy);
  const std::filesystem::path file = copy;
  const std::string models_folder = file.parent_path().parent_path().parent_path();
  std::vector<std::string> revisions = RepoFiles::CachedRevisions(name->repo, hub_cache);
  std::ranges::copy(RevisionsOf(copy), std::back_inserter(revisions));
  revisions.push_back(std::filesystem::path(FolderOf(copy)).filename());  // A commit.
  std::filesystem::path chosen;
  std::string note;
  for (const std::string& revision : revisions) {
    const auto snapshots = RepoFiles::InCache({name->repo, revision, name->type}, hub_cache);
    std::string folder = FindCachedModel(snapshots, name->type).value_or("");
    std::error_code error;
    if (!std::filesystem::is_directory(folder, error)) continue;
    const auto own_copy = [&] {
      return QuantizedCopy(models_folder, folder, name->repo, name->type).Path();
    };
    // While its newest commit has no copy, a revision runs that of an earlier one.
    for (const RepoFiles& earlier : snapshots) {
      if (!earlier.is_unnamed() && VersionOfFile(own_copy()).empty()) folder = earlier.folder();
    }
    if (!std::filesystem::equivalent(own_copy(), file, error)) continue;
    if (chosen.empty()) chosen = folder;
    if (chosen == folder) note += revision + '\n';
  }
  if (chosen.empty()) return FolderOf(copy);
  std::ofstream(RevisionsPath(copy)) << note << chosen.filename().string() << '\n';
  return chosen;
}

}  // namespace kvasir
