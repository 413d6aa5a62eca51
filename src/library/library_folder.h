// LibraryFolder: lists and reads a library's folder, says when to list it again, and notices a hang.
//
// The kernel reports changes on a local disk at once. It does not know those that other machines make on
// a share, so the folder is also listed every 1 to 10 seconds, in about a hundredth of the time.
// Thread: one at a time, which waits for the disk. Any may call `hangs`.
#ifndef KVASIR_LIBRARY_LIBRARY_FOLDER_H_
#define KVASIR_LIBRARY_LIBRARY_FOLDER_H_

#include <atomic>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "io/descriptor.h"
#include "library/document_files.h"
#include "library/excluded_paths.h"
#include "library/folder_record.h"

namespace kvasir {

class LibraryFolder {
 public:
  // A call to the disk that lasts this long hangs.
  static constexpr TimeUs kPatienceUs = 3'000'000;

  struct Content {
    StatusOr<std::string> bytes;  // From ReadDocumentFile.
    bool is_as_listed = false;    // After the read.
  };

  // It makes no call to the disk. The clock must outlive it.
  LibraryFolder(std::string path, const std::vector<std::string>& excluded_paths,
                const Clock& clock);

  // As ListDocumentFiles. It also fails while one of the folder's disks is unmounted.
  StatusOr<std::vector<DocumentFile>> List();
  Content Read(const DocumentFile& file);

  // Has the folder listed soon. Such listings take at most a fifth of the time.
  void SuspectChange() { suspects_change_ = true; }
  bool IsListingDue();

  // False while it has never had a file, and so may be the empty mount point of a missing disk.
  bool is_recorded() const { return record_.has_value() && record_->exists(); }
  bool hangs() const { return clock_.Now() - kPatienceUs >= call_begun_at_.load(); }

 private:
  StatusOr<std::vector<DocumentFile>> ListMounted();

  const std::string path_;
  const Clock& clock_;
  ExcludedPaths excluded_;
  std::optional<FolderRecord> record_;  // From the first listing on.
  // Receives inotify's events. If it is invalid, only the periodic listings find changes.
  const Descriptor events_;
  bool suspects_change_ = false;
  TimeUs may_list_at_ = 0;
  TimeUs must_list_at_ = 0;
  std::atomic<TimeUs> call_begun_at_{kNever};
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_LIBRARY_FOLDER_H_
