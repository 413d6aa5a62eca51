// The name of the file that a download gets. Thread: any. Source: RFC 6266 (Content-Disposition).
#ifndef KVASIR_IO_DOWNLOAD_NAME_H_
#define KVASIR_IO_DOWNLOAD_NAME_H_

#include <optional>
#include <string>
#include <string_view>

#include "base/status.h"

namespace kvasir {

bool EndsInGguf(std::string_view name);

// For a name that the user has chosen.
Status CheckDownloadName(std::string_view name);

// A harmless file name made from a name that a server chose: its part after the last slash, without
// leading dots, unusual characters replaced by '_', ending in ".gguf". Empty if nothing is left.
std::string SafeFileName(std::string_view name);

// The file name in a Content-Disposition header, as the server wrote it. Empty if there is none.
std::string DispositionFileName(std::string_view header);

// The name under which `url` was downloaded before, whole or in part.
std::optional<std::string> EarlierDownloadName(const std::string& folder, const std::string& url);

// `name`, or another one if a file from another URL has it. All parts of a model get the same prefix.
std::string FreeDownloadName(const std::string& folder, const std::string& url,
                             const std::string& name);

}  // namespace kvasir

#endif  // KVASIR_IO_DOWNLOAD_NAME_H_
