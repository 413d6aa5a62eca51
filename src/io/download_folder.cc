#include "io/download_folder.h"

#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <cstring>
#include <filesystem>
#include <fstream>

#include "base/strings.h"
#include "io/whole_file.h"

namespace kvasir {
namespace {

constexpr std::string_view kRecordTitle = "kvasir download 1";

Status FileError(std::string_view what, const std::string& path, int error) {
  StatusCode code = StatusCode::kInternal;
  if (error == ENOSPC || error == EDQUOT || error == EFBIG) code = StatusCode::kResourceExhausted;
  if (error == EACCES || error == EPERM || error == EROFS) code = StatusCode::kPermissionDenied;
  return MakeStatus(code, "{}: {}: {}", path, what, std::strerror(error));
}

}  // namespace

std::optional<DownloadOrigin> ReadOrigin(const std::string& path) {
  std::ifstream file(path);
  std::string key, value;
  if (!std::getline(file, value) || value != kRecordTitle) return {};
  DownloadOrigin record;
  while (file >> key >> std::ws && std::getline(file, value)) {
    if (key == "url") record.url = value;
    if (key == "version") record.version = value;
    if (key == "length") record.length = ParseNumber<uint64_t>(value);
  }
  return record;
}

Status WriteOrigin(const std::string& path, const DownloadOrigin& record) {
  std::string text = fmt::format("{}\nurl {}\n", kRecordTitle, record.url);
  if (!record.version.empty()) text += fmt::format("version {}\n", record.version);
  if (record.length) text += fmt::format("length {}\n", *record.length);
  return WriteWholeFile(path, text);
}

PartFile::~PartFile() {
  if ((discard_ || bytes_ == 0) && lock_.IsHeld()) {
    unlink(part_.c_str());
    unlink((part_ + ".origin").c_str());
  }
}

StatusOr<bool> PartFile::Open(const std::string& folder, const std::function<bool()>& goes_on) {
  std::error_code failure;
  std::filesystem::create_directories(folder, failure);
  if (failure) return FileError("cannot create the folder", folder, failure.value());
  const int error = lock_.Take(goes_on);
  if (error == EWOULDBLOCK) return false;
  if (error != 0) return FileError("cannot open", part_, error);
  descriptor_ = lock_.descriptor();
  bytes_ = static_cast<uint64_t>(std::max<off_t>(0, lseek(descriptor_, 0, SEEK_END)));
  return true;
}

Status PartFile::CheckLock() const {
  if (lock_.IsHeld()) return OkStatus();
  return MakeStatus(
      StatusCode::kDataLoss,
      "{}: another process has removed or taken over this download; repeat the command", part_);
}

// Shortens the file before it writes the record: if the process is killed in between, no bytes are
// left beside a wrong record.
Status PartFile::Begin(uint64_t bytes, const DownloadOrigin& record) {
  KV_RETURN_IF_ERROR(CheckLock());
  if (ftruncate(descriptor_, static_cast<off_t>(bytes)) != 0 ||
      lseek(descriptor_, static_cast<off_t>(bytes), SEEK_SET) < 0) {
    return FileError("cannot shorten", part_, errno);
  }
  bytes_ = bytes;
  return WriteOrigin(part_ + ".origin", record);
}

Status PartFile::Append(std::string_view bytes) {
  // After a suspension, this may be another process's finished file.
  if (const auto now = std::chrono::steady_clock::now();
      now - checked_at_ > std::chrono::seconds(1)) {
    checked_at_ = now;
    KV_RETURN_IF_ERROR(CheckLock());
  }
  while (!bytes.empty()) {
    const ssize_t written = write(descriptor_, bytes.data(), bytes.size());
    if (written < 0 && errno == EINTR) continue;
    if (written < 0) return FileError("cannot write", part_, errno);
    bytes.remove_prefix(static_cast<size_t>(written));
    bytes_ += static_cast<uint64_t>(written);
  }
  return OkStatus();
}

Status PartFile::Finish(DownloadOrigin record) {
  record.length = bytes_;
  if (fsync(descriptor_) != 0) return FileError("cannot flush", part_, errno);
  KV_RETURN_IF_ERROR(CheckLock());
  unlink((path_ + ".origin").c_str());  // It describes the file that is replaced now.
  if (rename(part_.c_str(), path_.c_str()) != 0) return FileError("cannot rename", part_, errno);
  KV_RETURN_IF_ERROR(WriteOrigin(path_ + ".origin", record));  // Flushes the folder, too.
  unlink((part_ + ".origin").c_str());
  return OkStatus();
}

std::vector<Download> ListDownloads(const std::string& folder) {
  std::vector<Download> downloads;
  std::error_code error;
  for (std::filesystem::directory_iterator it(folder, error), end; !error && it != end;
       it.increment(error)) {
    if (it->path().extension() != ".origin") continue;
    const std::optional<DownloadOrigin> record = ReadOrigin(it->path());
    const std::filesystem::path path = std::filesystem::path(it->path()).replace_extension();
    std::error_code missing;
    const uint64_t bytes = std::filesystem::file_size(path, missing);
    if (record) downloads.push_back({path, record->url, missing ? 0 : bytes});
  }
  std::sort(downloads.begin(), downloads.end(),
            [](const Download& a, const Download& b) { return a.path < b.path; });
  return downloads;
}

}  // namespace kvasir
