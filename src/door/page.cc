#include "door/page.h"

#include <algorithm>
#include <iterator>
#include <optional>
#include <string>
#include <utility>

namespace kvasir {
namespace {

struct PageFile {
  std::string_view name;
  std::string_view content;
};

// The build writes one line for each file (src/door/CMakeLists.txt).
const PageFile kPageFiles[] = {
#include <page_files.inc>
};

// The page needs nothing from elsewhere. Even if an answer could bring HTML into it, the browser would
// neither run its scripts nor send anything to another server. KaTeX sizes a few signs by style attributes.
constexpr const char* kPagePolicy =
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src "
    "'self'; font-src 'self'; style-src-attr 'unsafe-inline'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

std::string_view TypeOf(std::string_view name) {
  if (name.ends_with(".html")) return "text/html; charset=utf-8";
  if (name.ends_with(".css")) return "text/css; charset=utf-8";
  if (name.ends_with(".woff2")) return "font/woff2";
  if (name.ends_with(".svg")) return "image/svg+xml";
  return "text/javascript; charset=utf-8";
}

std::optional<std::string> ContentOf(std::string_view name) {
  const PageFile* const file = std::find_if(std::begin(kPageFiles), std::end(kPageFiles),
                                            [&](const PageFile& f) { return f.name == name; });
  if (file == std::end(kPageFiles)) return std::nullopt;
  // The pages of a server and of a router have the same chat, and the same first cards.
  std::string content(file->content);
  for (const std::string part : {"chat.html", "cards.html"}) {
    const std::string mark = "<!-- " + part + " -->";
    if (const size_t at = content.find(mark); at != std::string::npos) {
      content.replace(at, mark.size(), *ContentOf(part));
    }
  }
  return content;
}

}  // namespace

bool ReplyPageFile(HttpExchange& exchange, std::string_view name) {
  std::optional<std::string> content = ContentOf(name);
  if (!content.has_value()) return false;
  exchange.Reply(200, TypeOf(name), *std::move(content),
                 {{"Content-Security-Policy", kPagePolicy},
                  {"Cache-Control", "no-cache"},
                  {"Referrer-Policy", "no-referrer"},
                  {"X-Content-Type-Options", "nosniff"}});
  return true;
}

}  // namespace kvasir
