// Url: where a web server, a Redis server or an etcd cluster is, and how to log in to it.
//
// Error messages leave out the login and the query. Thread: any. Source: RFC 3986.
#ifndef KVASIR_IO_URL_H_
#define KVASIR_IO_URL_H_

#include <compare>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"

namespace kvasir {

inline constexpr std::string_view kHuggingFace = "https://huggingface.co";

struct ServerAddress {
  std::string host;  // A name or an address; an IPv6 address without its brackets.
  uint16_t port = 0;

  std::string Text() const;  // HOST:PORT
  auto operator<=>(const ServerAddress&) const = default;
};

struct Url {
  std::string text;  // The whole URL without its login and fragment.
  std::string scheme;
  bool tls = false;
  std::string user;  // User and password are decoded, and empty if there are none.
  std::string password;
  std::vector<ServerAddress> servers;  // At least one. Only clusters have several.
  std::string path;                    // Encoded, begins with '/', without the query.

  const ServerAddress& server() const { return servers.front(); }
  // For messages: the query of a signed link is a secret.
  std::string WithoutQuery() const { return text.substr(0, text.find('?')); }
};

// Reads HOST[:PORT], where HOST may be [IPV6]. Returns nullopt for any other text. Like Redis, it
// accepts an IPv6 address without brackets if a port follows.
std::optional<ServerAddress> ParseServerAddress(std::string_view text, uint16_t default_port);

// Reads "http://host[:port][/path][?query]", the same with https, "host:port", and
// "hf:OWNER/REPO[@REVISION]/FILE" for a file on Hugging Face. kInvalidArgument: anything else, also
// a URL with a user name or password.
StatusOr<Url> ParseHttpUrl(std::string_view text);

// Reads SCHEME://[[USER]:PASSWORD@]HOST[:PORT][,HOST[:PORT]...][/PATH]. The caller checks the scheme
// first, and sets `tls` afterwards. REQUIRES: SchemeOf(text) is not empty.
StatusOr<Url> ParseServiceUrl(std::string_view text, uint16_t default_port);

// The part before "://"; empty if there is none.
std::string_view SchemeOf(std::string_view text);

// True if `text` has a scheme or begins with hf:, and so cannot be meant as a local file.
bool LooksLikeUrl(std::string_view text);

// Removes "USER:PASSWORD@", so that the URL can be shown.
std::string WithoutLogin(std::string_view url);

// Puts an IPv6 address in brackets, and returns any other host unchanged.
std::string Bracketed(std::string_view host);

// Where OWNER/REPO[@REVISION] ends in a text that may go on with /FILE. A revision has no slash,
// unless it is like refs/pr/1.
size_t EndOfRepository(std::string_view text);

// Replaces "/" by "%2F".
std::string WithEncodedSlashes(std::string_view text);

// The value of the last parameter `name` in a query; empty if there is none.
std::string QueryValue(std::string_view query, std::string_view name);

}  // namespace kvasir

#endif  // KVASIR_IO_URL_H_
