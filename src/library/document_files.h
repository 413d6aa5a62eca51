// Lists the files of a library's folder. Thread: any; it waits for the disk.
#ifndef KVASIR_LIBRARY_DOCUMENT_FILES_H_
#define KVASIR_LIBRARY_DOCUMENT_FILES_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "library/excluded_paths.h"

namespace kvasir {

inline constexpr size_t kMaxDocuments = 10'000;

struct DocumentFile {
  std::string name;  // The DocumentName of its path within the folder.
  std::string path;
  std::string problem = {};  // If it is set, the file must not be read.
  // One of these changes whenever the content does.
  uint64_t inode = 0;
  int64_t bytes = 0;
  int64_t changed_ns = 0;
  int64_t modified_ns = 0;  // Some network file systems tell no time of change.

  bool operator==(const DocumentFile&) const = default;
};

// Whether a file or folder of this name is left out, with all that it has.
bool IsHiddenName(std::string_view name);

// The files in the folder and its subfolders, sorted by name and path. It leaves out hidden files, and the
// `excluded` ones under any name. Links must stay within the folder. It calls `on_step`, if that is set,
// before it looks at a file, and before it lists a folder.
// Fails if the folder cannot be read, has an `excluded` folder, or has more than kMaxDocuments, and if a
// disk within it fails.
using OnWalkStep = std::function<void(const char* path, bool is_folder)>;
StatusOr<std::vector<DocumentFile>> ListDocumentFiles(const std::string& folder,
                                                      const ExcludedFiles& excluded,
                                                      const OnWalkStep& on_step = nullptr);

// Whether the file is still as it was listed.
bool IsAsListed(const DocumentFile& file);
// The same, and it can still be read. A network file system asks its server for this.
bool IsReadableAsListed(const DocumentFile& file);

// Fails unless the path still leads to the file that was listed, and not, say, through a new link to a key
// file. The error does not name the path, which is not for every client.
StatusOr<std::string> ReadDocumentFile(const DocumentFile& file);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_DOCUMENT_FILES_H_
