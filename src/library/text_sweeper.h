// TextSweeper: erases the kept texts of folders that were libraries once, and have been deleted since.
//
// Servers that share a disk may have other folders, also on other machines. So it erases only those of a
// folder that has a FolderRecord here, and is gone from a mounted disk.
// Thread: any one. It works on a thread of its own, because such a folder may hang.
#ifndef KVASIR_LIBRARY_TEXT_SWEEPER_H_
#define KVASIR_LIBRARY_TEXT_SWEEPER_H_

#include <string>
#include <vector>

#include "io/job_thread.h"

namespace kvasir {

class TextSweeper {
 public:
  // `home` is as for PromptFolder. It spares the `served` folders, whose libraries tidy their own texts.
  TextSweeper(const std::string& home, const std::vector<std::string>& served);
  ~TextSweeper() { thread_.Detach(); }

  // One round, on the caller's thread.
  static void Sweep(const std::string& home, const std::vector<std::string>& served);

 private:
  JobThread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_TEXT_SWEEPER_H_
