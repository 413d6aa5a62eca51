// PromptFolder: the folder that a server keeps on disk for one named prompt, beside its KV.
//
// It shows that a prompt of this name was served, so that the prompt can be cleared after its section
// is gone. A library has its TextCache in a subfolder, which is erased with it.
// Thread: any; all but the constructor and the paths wait for the disk. Format: docs/dev/FORMATS.md.
#ifndef KVASIR_LIBRARY_PROMPT_FOLDER_H_
#define KVASIR_LIBRARY_PROMPT_FOLDER_H_

#include <filesystem>
#include <set>
#include <string>
#include <vector>

#include "base/status.h"

namespace kvasir {

// The prompts that had a folder when this object was made.
class StoredPrompts {
 public:
  void AddThoseIn(const std::string& home);
  bool Has(const std::string& prompt) const;
  bool empty() const { return folder_names_.empty(); }

 private:
  std::set<std::string> folder_names_;
};

class PromptFolder {
 public:
  // With an empty `home`, there is no folder, and the paths are empty.
  PromptFolder(const std::string& home, const std::string& prompt);

  // The folders in which any prompt of this home keeps texts of these documents.
  static std::vector<std::string> TextFoldersOf(const std::string& home,
                                                const std::string& documents);

  std::string path() const { return path_; }
  // The subfolder for the texts of a library. Servers that share the disk may give one prompt
  // different folders of `documents`.
  std::filesystem::path texts_path(const std::string& documents) const;

  // Does nothing if the home is missing or cannot be written.
  void Create() const;
  Status Erase() const;

 private:
  std::filesystem::path path_;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_PROMPT_FOLDER_H_
