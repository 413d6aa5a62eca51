// NamedFiles: finds the files that a question names, with their extension and in any case.
// Thread: one at a time.
#ifndef KVASIR_LIBRARY_NAMED_FILES_H_
#define KVASIR_LIBRARY_NAMED_FILES_H_

#include <memory>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "library/library_view.h"

namespace kvasir {

class NamedFiles {
 public:
  // The files that one name fits equally well, in the order of their paths. It is not empty.
  using Mention = std::vector<std::shared_ptr<const LibraryFile>>;

  // Both are in the order of the question.
  struct Names {
    std::vector<Mention> mentions;
    // Words of the question that end as a document's name does, but fit no file. No link is among them.
    std::vector<std::string_view> unknown;
  };

  // `files` must outlive it.
  explicit NamedFiles(LibraryFiles files) : files_(files) {}

  // For the question's first and last few words that look like a file's name.
  // Cost: linear in the question, and once in the files.
  Names In(std::string_view question);

 private:
  Mention AtEndOf(std::string_view text);

  const LibraryFiles files_;
  std::unordered_map<std::string, Mention>
      by_name_;  // Folded and without folders. Filled on demand.
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_NAMED_FILES_H_
