// Names and addresses that a server or a user gives to `kvasir pull`: whatever they are, the name
// of the local file is harmless, and an address that is accepted reads back the same.
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include "base/check.h"
#include "io/download_name.h"
#include "io/url.h"
#include "tests/fuzz/fuzz_target.h"

namespace kvasir {
namespace {

void CheckFileName(const std::string& name) {
  if (name.empty()) return;
  KV_CHECK(name.size() > 5 && name.size() <= 200 && name[0] != '.');
  for (const char c : name) KV_CHECK(c > 0x20 && c < 0x7f && c != '/' && c != '\\');
}

void CheckUrl(std::string_view text) {
  const StatusOr<Url> url = ParseHttpUrl(text);
  if (!url.ok()) return;
  KV_CHECK(!url->server().host.empty() && url->server().port != 0 && url->path.starts_with('/'));
  const StatusOr<Url> again = ParseHttpUrl(url->text);
  KV_CHECK(again.ok());
  KV_CHECK(again->text == url->text && again->server().host == url->server().host &&
           again->server().port == url->server().port);
}

}  // namespace
}  // namespace kvasir

KVASIR_FUZZ_TARGET(fetch) {
  const std::string text(reinterpret_cast<const char*>(data), size);
  kvasir::CheckFileName(kvasir::SafeFileName(text));
  kvasir::CheckFileName(kvasir::SafeFileName(kvasir::DispositionFileName(text)));
  kvasir::CheckUrl(text);
}
