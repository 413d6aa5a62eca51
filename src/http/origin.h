// OriginPolicy: which web pages may use a server.
//
// A browser lets every page send simple requests to every address, 127.0.0.1 too, and names the
// page in Origin. So a request with an Origin is served only if the page is listed, or is the
// server's own. Programs send no Origin and are not concerned.
//
// A page can also point its own name at 127.0.0.1 (DNS rebinding). For the browser it is then the
// server's own page, and only its name gives it away. So a server without keys never takes a foreign
// name for its own: one that a stranger's DNS server could answer for. The page's GET requests have no
// Origin, so a server on loopback also refuses a foreign Host. On other addresses, programs may use
// any name.
//
// Thread: immutable.
// Source: the WHATWG Fetch standard (Origin, CORS); W3C Fetch Metadata; RFC 6761, 6.3 (localhost).
#ifndef KVASIR_HTTP_ORIGIN_H_
#define KVASIR_HTTP_ORIGIN_H_

#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/status.h"
#include "http/parser.h"

namespace kvasir {

// As an origin: pages of http://localhost, http://127.0.0.1 and http://[::1], on any port.
inline constexpr std::string_view kLocalhostOrigins = "http://localhost:*";

class OriginPolicy {
 public:
  // Allows only the server's own pages.
  OriginPolicy() = default;

  // `origins` has entries with commas between them: "*", kLocalhostOrigins or scheme://host[:port].
  // kInvalidArgument: an entry that is empty, or cannot stand in a header.
  static StatusOr<OriginPolicy> Create(std::string_view origins);

  // For a server that asks for no key. Only IP addresses, names outside the
  // public DNS, `own_names` and the hosts of listed origins then name this server.
  void GuardHost(std::vector<std::string> own_names, bool is_on_loopback) {
    own_names_ = std::move(own_names);
    refuses_foreign_hosts_ = is_on_loopback;
  }

  // 403 if the request has a foreign Host, or comes from a page that may not use the server.
  std::optional<HttpError> Check(const HttpHeaders& request) const;

  // Whether pages other than the server's own may use it.
  bool lists_origins() const { return !origins_.empty(); }

  // The fields that let the browser show the reply to the page that asked.
  HttpHeaders ReplyFields(const HttpHeaders& request) const;

 private:
  bool IsListed(std::string_view origin) const;
  bool IsForeign(std::string_view host) const;
  bool IsOwnPage(std::string_view origin, const HttpHeaders& request) const;

  std::vector<std::string> origins_;
  std::vector<std::string> own_names_;  // Empty: every Host names this server.
  bool refuses_foreign_hosts_ = false;  // Also in requests without an Origin.
};

}  // namespace kvasir

#endif  // KVASIR_HTTP_ORIGIN_H_
