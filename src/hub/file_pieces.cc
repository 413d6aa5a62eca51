#include "hub/file_pieces.h"

#include <fnmatch.h>

#include <filesystem>

#include "base/strings.h"
#include "hub/repo_name.h"

namespace kvasir {

std::string WholeOfPiece(const std::string& path) {
  // The endings of publishers and of split(1). An unfinished download ends in .part or .partial.
  constexpr const char* kPiece =
      "*.GGUF?([._-])?(PART|SPLIT)?([._-])@(+([0-9])?(?(-)OF?(-)+([0-9]))|?(A)[A-Z])";
  const std::string name = UpperCase(path);
  if (fnmatch(kPiece, name.c_str(), FNM_EXTMATCH) != 0) return "";
  return path.substr(0, name.rfind(".GGUF") + 5);
}

Status WithAdviceOnPieces(const Status& failure, const std::string& path) {
  if (failure.ok()) return failure;
  namespace fs = std::filesystem;
  std::error_code error;
  std::string whole = WholeOfPiece(path);
  // The user may also have named their folder, or the file that they would make.
  const bool is_folder = fs::is_directory(path, error);
  const fs::path folder = is_folder ? fs::path(path) : fs::absolute(path, error).parent_path();
  for (fs::directory_iterator at(folder, error), end; whole.empty() && !error && at != end;
       at.increment(error)) {
    const fs::path other = WholeOfPiece(at->path());
    if (is_folder || other.filename() == fs::path(path).filename()) whole = other;
  }
  // wget calls a second download m.gguf.1, and the advice must not overwrite the first.
  if (whole.empty() || fs::exists(whole, error) || absl::IsUnimplemented(failure)) return failure;
  return InvalidArgument(
      "{}: the model was cut into pieces; join all of them in their order, as in "
      "`cat PIECES... > {}`, and name that file",
      path, whole);
}

}  // namespace kvasir
