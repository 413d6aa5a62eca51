#include "http/origin.h"

#include <arpa/inet.h>
#include <fmt/format.h>

#include <algorithm>

#include "io/log.h"

namespace kvasir {
namespace {

// "host" or "host:port".
struct Authority {
  std::string_view name;  // An IPv6 address keeps its brackets.
  std::string_view port;  // Empty if there is none.
};

Authority SplitAuthority(std::string_view text) {
  const size_t colon = text.find_last_not_of("0123456789");
  if (colon == std::string_view::npos || text[colon] != ':' || colon + 1 == text.size()) {
    return {text, {}};
  }
  return {text.substr(0, colon), text.substr(colon + 1)};
}

// The host and port of an origin with this scheme, which includes "://".
std::optional<Authority> AuthorityOf(std::string_view origin, std::string_view scheme) {
  if (!StartsWithIgnoreCase(origin, scheme)) return std::nullopt;
  return SplitAuthority(origin.substr(scheme.size()));
}

// IP addresses, names without a dot, and the domains that cannot be registered, as in
// host.docker.internal.
bool IsOutsidePublicDns(const std::string& name) {
  if (name.find('.') == name.npos || name.starts_with('[')) return true;
  for (const char* reserved : {".localhost", ".internal", ".local", ".home.arpa", ".lan", ".svc"}) {
    if (LowerCase(name).ends_with(reserved)) return true;
  }
  in_addr address{};
  return inet_pton(AF_INET, name.c_str(), &address) == 1;
}

bool IsLocalhostOrigin(std::string_view origin) {
  const std::optional<Authority> page = AuthorityOf(origin, "http://");
  return page && (page->name == "localhost" || page->name == "127.0.0.1" || page->name == "[::1]");
}

// A listed origin may have * as its host, as the first labels of its host, and as its port.
bool FitsPattern(std::string_view listed, std::string_view origin) {
  const size_t host_at = listed.find("://") + 3;
  const std::optional<Authority> page = AuthorityOf(origin, listed.substr(0, host_at));
  if (listed.find("://") == listed.npos || !page.has_value()) return false;
  listed.remove_prefix(host_at);
  if (listed == "*") return true;
  auto [name, port] = listed.ends_with(":*")
                          ? Authority{listed.substr(0, listed.size() - 2), page->port}
                          : SplitAuthority(listed);
  std::string_view host = page->name;
  if ((name == "*" || name.starts_with("*.")) && host.size() >= name.size()) {
    name.remove_prefix(1);
    host.remove_prefix(host.size() - name.size());
  }
  return EqualsIgnoreCase(name, host) && port == page->port;
}

// Whether a browser that shows `origin` sends this Host to the page's own server.
bool IsHostOf(std::string_view origin, std::string_view host_field) {
  const Authority host = SplitAuthority(host_field);
  if (const std::optional<Authority> page = AuthorityOf(origin, "http://")) {
    const auto port = [](const Authority& of) { return of.port.empty() ? "80" : of.port; };
    return EqualsIgnoreCase(page->name, host.name) && port(*page) == port(host);
  }
  const std::optional<Authority> page = AuthorityOf(origin, "https://");
  // Reverse proxies often pass on the name without the port.
  return page && EqualsIgnoreCase(page->name, host.name) &&
         (host.port.empty() || host.port == (page->port.empty() ? "443" : page->port));
}

std::string_view FieldOf(const HttpHeaders& headers, std::string_view name) {
  const std::string* value = headers.Find(name);
  return value != nullptr ? std::string_view(*value) : std::string_view();
}

}  // namespace

StatusOr<OriginPolicy> OriginPolicy::Create(std::string_view origins) {
  OriginPolicy policy;
  for (const std::string_view item : SplitList(origins)) {
    std::string_view origin = TrimLeft(item);
    // An address that is copied from a browser ends with a slash, but an origin never does.
    if (origin.ends_with('/') && !origin.ends_with("://")) origin.remove_suffix(1);
    // An origin may have the same characters as a request id.
    if (!IsSaneRequestId(origin)) {
      return InvalidArgument("CORS origin \"{}\": want \"*\" or scheme://host[:port]", origin);
    }
    // A * in any other place is no wildcard, so the pattern would not fit this example of itself.
    std::string example(origin);
    std::ranges::replace(example, '*', '1');
    if (origin != "*" && example != origin && !FitsPattern(origin, example)) {
      LogLine(
          fmt::format("warning: --cors-origin {} matches no page; write * as in SCHEME://*, "
                      "SCHEME://*.DOMAIN or SCHEME://HOST:*",
                      origin));
    }
    policy.origins_.emplace_back(origin);
  }
  return policy;
}

bool OriginPolicy::IsListed(std::string_view origin) const {
  return std::any_of(origins_.begin(), origins_.end(), [origin](const std::string& listed) {
    if (listed == kLocalhostOrigins) return IsLocalhostOrigin(origin);
    return listed == "*" || EqualsIgnoreCase(listed, origin) || FitsPattern(listed, origin);
  });
}

bool OriginPolicy::IsForeign(std::string_view host) const {
  if (own_names_.empty() || host.empty()) return false;
  std::string name(SplitAuthority(host).name);
  if (name.ends_with('.')) name.pop_back();
  const auto is_same = [&name](const std::string& own) { return EqualsIgnoreCase(name, own); };
  if (IsOutsidePublicDns(name) || std::ranges::any_of(own_names_, is_same)) return false;
  const auto is_its_page = [host](const std::string& listed) { return IsHostOf(listed, host); };
  return std::ranges::none_of(origins_, is_its_page) && !IsListed(fmt::format("http://{}", host)) &&
         !IsListed(fmt::format("https://{}", host));
}

bool OriginPolicy::IsOwnPage(std::string_view origin, const HttpHeaders& request) const {
  if (IsForeign(FieldOf(request, "Host"))) return false;
  if (!AuthorityOf(origin, "https://").has_value()) {
    const std::optional<Authority> page = AuthorityOf(origin, "http://");
    if (!page.has_value() || IsForeign(origin.substr(origin.find("//") + 2))) return false;
  }
  // The other two fields are for proxies that replace Host. No page can set Sec-Fetch-Site, and a
  // page of another origin can set X-Forwarded-Host only after a preflight, which is refused.
  const std::string_view forwarded = FieldOf(request, "X-Forwarded-Host");
  return IsHostOf(origin, FieldOf(request, "Host")) ||
         IsHostOf(origin, forwarded.substr(0, forwarded.find(','))) ||
         FieldOf(request, "Sec-Fetch-Site") == "same-origin";
}

std::optional<HttpError> OriginPolicy::Check(const HttpHeaders& request) const {
  for (const auto& [name, origin] : request) {
    if (!EqualsIgnoreCase(name, "Origin")) continue;
    if (IsListed(origin) || IsOwnPage(origin, request)) continue;
    return HttpError{403, "origin_not_allowed",
                     fmt::format("Web pages of the origin {0} may not use this server. To allow "
                                 "them, start it with --cors-origin {0}",
                                 Excerpt(origin))};
  }
  const std::string_view host = FieldOf(request, "Host");
  if (!refuses_foreign_hosts_ || !IsForeign(host)) return std::nullopt;
  return HttpError{403, "host_not_allowed",
                   fmt::format("This server has no API key, so it refuses the host name {0}, which "
                               "a web page may have pointed at it. Use localhost or an IP address, "
                               "or start the server with --api-key or --cors-origin http://{0}",
                               Excerpt(host))};
}

HttpHeaders OriginPolicy::ReplyFields(const HttpHeaders& request) const {
  HttpHeaders fields;
  if (origins_.empty()) return fields;
  std::string_view allowed = FieldOf(request, "Origin");
  if (origins_.size() == 1 && origins_.front().find('*', 1) == std::string::npos) {
    allowed = origins_.front();
  } else if (!IsListed(allowed)) {
    allowed = {};
  }
  if (!allowed.empty()) {
    fields.Add("Access-Control-Allow-Origin", std::string(allowed));
    fields.Add("Access-Control-Expose-Headers", "X-Request-Id");
  }
  if (allowed != "*") fields.Add("Vary", "Origin");
  return fields;
}

}  // namespace kvasir
