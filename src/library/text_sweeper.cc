#include "library/text_sweeper.h"

#include <algorithm>
#include <filesystem>

#include "library/folder_record.h"
#include "library/prompt_folder.h"

namespace kvasir {

TextSweeper::TextSweeper(const std::string& home, const std::vector<std::string>& served)
    : thread_([home, served] {
        constexpr TimeUs kPauseUs = 5'000'000;
        Sweep(home, served);
        return kPauseUs;
      }) {}

void TextSweeper::Sweep(const std::string& home, const std::vector<std::string>& served) {
  for (const std::string& recorded : FolderRecord::RecordedFolders()) {
    // One record stands for both spellings, but each has its own texts.
    const std::filesystem::path with_slash = std::filesystem::path(recorded) / "";
    for (const std::string& folder : {with_slash.string(), with_slash.parent_path().string()}) {
      if (std::ranges::count(served, folder) > 0) continue;
      const std::vector<std::string> kept = PromptFolder::TextFoldersOf(home, folder);
      if (kept.empty() || !FolderRecord(folder).IsFolderDeleted()) continue;
      std::error_code ignored;  // The next round tries again.
      for (const std::string& texts : kept) std::filesystem::remove_all(texts, ignored);
    }
  }
}

}  // namespace kvasir
