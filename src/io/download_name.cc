#include "io/download_name.h"

#include <absl/strings/ascii.h>
#include <openssl/evp.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>

#include "base/check.h"
#include "base/strings.h"
#include "io/download_folder.h"

namespace kvasir {
namespace {

constexpr size_t kMaxFileName = 200;  // Leaves room for ".part.origin".

bool IsGoodFileName(std::string_view name) {
  const auto is_bad = [](char c) {
    return c == '/' || c == '\\' || c == 0x7f || static_cast<unsigned char>(c) < 0x20;
  };
  return !name.empty() && name.size() <= kMaxFileName && name[0] != '.' &&
         !name.ends_with(".part") && !name.ends_with(".origin") &&
         std::none_of(name.begin(), name.end(), is_bad);
}

}  // namespace

bool EndsInGguf(std::string_view name) {
  return name.size() > 5 && LowerCase(name).ends_with(".gguf");
}

Status CheckDownloadName(std::string_view name) {
  if (IsGoodFileName(name)) return OkStatus();
  return InvalidArgument(
      "the name '{}' cannot be used: want a file name without a path, of at most {} bytes, that "
      "does not begin with a dot or end in .part or .origin",
      name, kMaxFileName);
}

std::string SafeFileName(std::string_view name) {
  name = name.substr(name.find_last_of("/\\") + 1);  // All of it if there is no slash.
  name = name.substr(std::min(name.find_first_not_of(".- "), name.size()));
  if (name.empty()) return {};
  std::string safe(name);
  for (char& c : safe) {
    if (!absl::ascii_isalnum(c) && std::string_view("._+=@-").find(c) == std::string_view::npos)
      c = '_';
  }
  if (!EndsInGguf(safe)) safe += ".gguf";
  if (safe.size() > kMaxFileName) safe.replace(0, safe.size() - kMaxFileName + 1, "_");
  return safe;
}

std::string DispositionFileName(std::string_view header) {
  const std::string lower = LowerCase(header);
  // filename*=UTF-8''a%20b.gguf goes before filename="a b.gguf".
  if (const size_t at = lower.find("filename*="); at != std::string::npos) {
    const std::string_view value = header.substr(at, header.find(';', at) - at);
    return PercentDecoded(value.substr(value.rfind('\'') + 1));
  }
  const size_t at = lower.find("filename=");
  if (at == std::string::npos) return {};
  const std::string_view value = header.substr(at + 9);
  if (!value.starts_with('"')) return std::string(value.substr(0, value.find_first_of("; ")));
  std::string name;
  for (size_t i = 1; i < value.size() && value[i] != '"'; ++i) {
    if (value[i] == '\\' && i + 1 < value.size()) ++i;
    name += value[i];
  }
  return name;
}

std::optional<std::string> EarlierDownloadName(const std::string& folder, const std::string& url) {
  for (const Download& download : ListDownloads(folder)) {
    const std::filesystem::path path = download.path;
    if (download.url == url) return (download.finished() ? path.filename() : path.stem()).string();
  }
  return {};
}

std::string FreeDownloadName(const std::string& folder, const std::string& url,
                             const std::string& name) {
  const std::string path = folder + "/" + name;
  std::error_code error;
  const bool taken = (std::filesystem::file_size(path + ".part", error) > 0 && !error) ||
                     access(path.c_str(), F_OK) == 0;
  if (!taken) return name;
  // Another process may be fetching the same URL. It writes the records in this order.
  for (const char* ending : {".part.origin", ".origin"}) {
    if (ReadOrigin(path + ending).value_or(DownloadOrigin()).url == url) return name;
  }
  const std::string_view address = std::string_view(url).substr(0, url.find('?'));
  const size_t end = EndsInGguf(address) ? address.rfind('/') : url.size();
  unsigned char sum[EVP_MAX_MD_SIZE];
  KV_CHECK_EQ(EVP_Digest(url.data(), end, sum, nullptr, EVP_sha256(), nullptr), 1);
  return SafeFileName(fmt::format("{:02x}{:02x}{:02x}-{}", sum[0], sum[1], sum[2], name));
}

}  // namespace kvasir
