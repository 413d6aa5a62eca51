// The files that Fetch keeps in its folder for a download called NAME:
//   NAME               the finished file, renamed from NAME.part
//   NAME.origin        which URL and version NAME is a copy of
//   NAME.part          the bytes that have arrived; locked while a process works on them
//   NAME.part.origin   which URL and version NAME.part is the beginning of
// Thread: any; a PartFile belongs to one.
#ifndef KVASIR_IO_DOWNLOAD_FOLDER_H_
#define KVASIR_IO_DOWNLOAD_FOLDER_H_

#include <chrono>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/status.h"
#include "io/writer_lock.h"

namespace kvasir {

// What NAME or NAME.part is a copy of; the content of the .origin files.
struct DownloadOrigin {
  std::string url;
  // A strong ETag, else Last-Modified. Empty: the bytes have no single version, so that a part of the
  // file can be continued only with a checksum.
  std::string version;
  std::optional<uint64_t> length;

  bool Contradicts(const DownloadOrigin& other) const {
    return (length && other.length && length != other.length) ||
           (!version.empty() && !other.version.empty() && version != other.version);
  }
};

// nullopt if there is no such record at `path`.
std::optional<DownloadOrigin> ReadOrigin(const std::string& path);
Status WriteOrigin(const std::string& path, const DownloadOrigin& record);

// The files of one download, whose finished file is `path`.
class PartFile {
 public:
  explicit PartFile(std::string path) : path_(std::move(path)), part_(path_ + ".part") {}
  ~PartFile();
  PartFile(const PartFile&) = delete;
  PartFile& operator=(const PartFile&) = delete;

  const std::string& path() const { return path_; }
  const std::string& part() const { return part_; }

  // Creates the folder, and opens and locks NAME.part. False: `goes_on` has ended the wait for the
  // lock. The rest REQUIRES true.
  StatusOr<bool> Open(const std::string& folder, const std::function<bool()>& goes_on);
  uint64_t bytes() const { return bytes_; }
  // Keeps the first `bytes` bytes, which belong to the file that `record` describes.
  Status Begin(uint64_t bytes, const DownloadOrigin& record);
  Status Append(std::string_view bytes);
  // Gives the finished file its name.
  Status Finish(DownloadOrigin record);
  void Discard() { discard_ = true; }  // In the destructor.

 private:
  Status CheckLock() const;

  const std::string path_;
  const std::string part_;
  WriterLock lock_{part_, WriterLock::Target::kFile};
  int descriptor_ = -1;
  uint64_t bytes_ = 0;
  bool discard_ = false;
  std::chrono::steady_clock::time_point checked_at_;
};

// A file that Fetch has downloaded, or begun to download.
struct Download {
  std::string path;  // Ends in ".part" if it is not finished.
  std::string url;   // For hf: URLs, their address at huggingface.co, whatever the endpoint was.
  uint64_t bytes = 0;

  bool finished() const { return !path.ends_with(".part"); }
  std::string record_path() const { return path + ".origin"; }
};

// The downloads in a folder, sorted by path. Empty if the folder cannot be read.
std::vector<Download> ListDownloads(const std::string& folder);

}  // namespace kvasir

#endif  // KVASIR_IO_DOWNLOAD_FOLDER_H_
