// WorkFolder: a private folder in TMPDIR for the files of one conversion.
//
// It is locked while it exists, so that the folders of a killed server can be told from those of a
// running one. Thread: one at a time; different objects on any threads.
#ifndef KVASIR_LIBRARY_CONVERT_WORK_FOLDER_H_
#define KVASIR_LIBRARY_CONVERT_WORK_FOLDER_H_

#include <memory>
#include <string>

#include "base/status.h"
#include "io/descriptor.h"

namespace kvasir {

class WorkFolder {
 public:
  static StatusOr<std::unique_ptr<WorkFolder>> Create();
  // Erases this user's work folders that no process has locked.
  static void EraseLeftovers();

  ~WorkFolder();  // Erases it with its files.
  WorkFolder(const WorkFolder&) = delete;
  WorkFolder& operator=(const WorkFolder&) = delete;

  const std::string& path() const { return path_; }

 private:
  explicit WorkFolder(std::string path);

  const std::string path_;
  const Descriptor lock_;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_WORK_FOLDER_H_
