// Lists the files of a library's folder. Thread: any; it waits for the disk.
#ifndef KVASIR_LIBRARY_DOCUMENT_FILES_H_
#define KVASIR_LIBRARY_DOCUMENT_FILES_H_

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"

namespace kvasir {

inline constexpr size_t kMaxDocuments = 10'000;

struct DocumentFile {
  std::string name;
  std::string path;
  std::string problem = {};  // If it is set, the file must not be read.
  // One of these changes whenever the content does.
  uint64_t inode = 0;
  int64_t bytes = 0;
  int64_t changed_ns = 0;

  bool operator==(const DocumentFile&) const = default;
};

// A path as valid UTF-8 in normal form C, so that clients can write it whichever system has named it.
std::string DocumentName(std::string_view path);
// The same without case, for a search.
std::string FoldedName(std::string_view path);

// The files in the folder and its subfolders, sorted by name. It leaves out hidden files, and the files of
// `excluded_paths` under any name. Links must stay within the folder.
// Fails if the folder cannot be read, has a folder of `excluded_paths`, or has more than kMaxDocuments.
StatusOr<std::vector<DocumentFile>> ListDocumentFiles(
    const std::string& folder, const std::vector<std::string>& excluded_paths);

// Fails unless the path still leads to the file that was listed, and not, say, through a new link to a key
// file. The error does not name the path, which is not for every client.
StatusOr<std::string> ReadDocumentFile(const DocumentFile& file);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_DOCUMENT_FILES_H_
