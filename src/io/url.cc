#include "io/url.h"

#include <curl/curl.h>

#include <algorithm>
#include <memory>

#include "base/strings.h"
#include "io/secret_text.h"

namespace kvasir {
namespace {

constexpr std::string_view kAfterScheme = "://";

// Shortens a wrong URL for an error message: removes the query and everything before the last @.
std::string Censored(std::string_view text) {
  const size_t query = text.find('?');
  const size_t at = text.rfind('@');
  const std::string_view shown = text.substr(0, query);
  if (at == std::string_view::npos) return std::string(shown);
  return fmt::format("...{}", at < query ? shown.substr(at) : "");
}

// hf:OWNER/REPO[@REVISION]/FILE as a web address.
StatusOr<std::string> HuggingFaceUrl(std::string_view text) {
  const std::string_view rest = text.substr(text.starts_with("hf://") ? 5 : 3);
  const size_t slash = EndOfRepository(rest);
  const std::string_view repo = rest.substr(0, slash);
  const size_t at = repo.find('@');
  const std::string path =
      fmt::format("/{}/resolve/{}{}", repo.substr(0, at),
                  at == std::string_view::npos ? "main" : WithEncodedSlashes(repo.substr(at + 1)),
                  rest.substr(slash));
  if (slash == rest.size() || path.ends_with('/') || path.find("//") != std::string::npos ||
      path.find_first_of("?#") != std::string::npos) {
    return InvalidArgument("{}: want hf:OWNER/REPO[@REVISION]/FILE", Censored(text));
  }
  return fmt::format("{}{}", kHuggingFace, path);
}

}  // namespace

std::string ServerAddress::Text() const { return fmt::format("{}:{}", Bracketed(host), port); }

std::string Bracketed(std::string_view host) {
  const bool is_ipv6 = host.find(':') != std::string_view::npos && !host.starts_with('[');
  return is_ipv6 ? fmt::format("[{}]", host) : std::string(host);
}

std::string_view SchemeOf(std::string_view text) {
  const size_t end = text.find(kAfterScheme);
  return text.substr(0, end == std::string_view::npos ? 0 : end);
}

std::string WithoutLogin(std::string_view url) {
  const size_t at = url.rfind('@');
  if (at == std::string_view::npos) return std::string(url);
  const std::string_view scheme = SchemeOf(url.substr(0, at));
  return fmt::format("{}{}{}", scheme, scheme.empty() ? "" : kAfterScheme, url.substr(at + 1));
}

bool LooksLikeUrl(std::string_view text) {
  return text.starts_with("hf:") || !SchemeOf(text).empty();
}

size_t EndOfRepository(std::string_view text) {
  size_t end = text.find('/');
  const bool has_owner = text.find('@') >= end;  // REPO@REVISION has none.
  if (has_owner) end = text.find('/', end + 1);
  if (end != std::string_view::npos && text.substr(0, end).ends_with("@refs")) {
    end = text.find('/', end + 1);
    if (end != std::string_view::npos) end = text.find('/', end + 1);
  }
  return std::min(end, text.size());
}

std::string WithEncodedSlashes(std::string_view text) { return ReplaceAll(text, "/", "%2F"); }

std::string QueryValue(std::string_view query, std::string_view name) {
  const std::string start = fmt::format("&{}=", name);
  const std::string all = fmt::format("&{}&", query);
  const size_t found = all.rfind(start);
  if (found == std::string::npos) return "";
  const size_t begin = found + start.size();
  return PercentDecoded(ReplaceAll(all.substr(begin, all.find('&', begin) - begin), "+", " "));
}

StatusOr<Url> ParseHttpUrl(std::string_view text) {
  std::string address(text);
  if (text.starts_with("hf:")) {
    KV_ASSIGN_OR_RETURN(address, HuggingFaceUrl(text));
  }
  // Some releases of libcurl refuse these, and others encode them.
  if (address.find_first_of("\r\n") != std::string::npos)
    return InvalidArgument("{}: a URL cannot have a line break", Censored(text));
  const std::unique_ptr<CURLU, void (*)(CURLU*)> parsed(curl_url(), &curl_url_cleanup);
  const CURLUcode code =
      curl_url_set(parsed.get(), CURLUPART_URL, address.c_str(),
                   CURLU_GUESS_SCHEME | CURLU_NON_SUPPORT_SCHEME | CURLU_DISALLOW_USER |
                       CURLU_URLENCODE | CURLU_ALLOW_SPACE);
  if (code == CURLUE_USER_NOT_ALLOWED) {
    return InvalidArgument("{}: a user name or password in the URL is not supported; remove it",
                           Censored(text));
  }
  if (code != CURLUE_OK) {
    return InvalidArgument("{}: {}", Censored(text), curl_url_strerror(code));
  }
  curl_url_set(parsed.get(), CURLUPART_FRAGMENT, nullptr, 0);
  const auto part = [&](CURLUPart which, unsigned flags) {
    char* value = nullptr;
    curl_url_get(parsed.get(), which, &value, flags);
    const std::string copy = value == nullptr ? "" : value;
    curl_free(value);
    return copy;
  };
  Url url;
  url.text = part(CURLUPART_URL, CURLU_NO_DEFAULT_PORT);
  url.scheme = SchemeOf(url.text);
  url.tls = url.scheme == "https";
  if (!url.tls && url.scheme != "http") {
    return InvalidArgument("{}: only http:// and https:// are supported", Censored(text));
  }
  const std::optional<ServerAddress> server = ParseServerAddress(
      part(CURLUPART_HOST, 0) + ":" + part(CURLUPART_PORT, CURLU_DEFAULT_PORT), 0);
  // libcurl is as tolerant as a browser: to it the host of http:///x is x.
  if (!server.has_value() || text.find(":///") < 6) {
    return InvalidArgument("{}: want http://HOST[:PORT]/PATH", Censored(text));
  }
  url.servers = {*server};
  url.path = part(CURLUPART_PATH, 0);
  return url;
}

std::optional<ServerAddress> ParseServerAddress(std::string_view text, uint16_t default_port) {
  ServerAddress address;
  address.port = default_port;
  const size_t colon = text.ends_with(']') ? std::string_view::npos : text.rfind(':');
  if (colon != std::string_view::npos) {
    address.port = ParseNumber<uint16_t>(text.substr(colon + 1)).value_or(0);
    if (address.port == 0) return std::nullopt;
  }
  std::string_view host = text.substr(0, colon);
  if (host.starts_with('[') && host.ends_with(']')) host = host.substr(1, host.size() - 2);
  if (host.empty() || host.find_first_of("[]/@,?# ") != std::string_view::npos) return std::nullopt;
  // A name has no colon, and an IPv6 address has at least two.
  if (std::count(host.begin(), host.end(), ':') == 1) return std::nullopt;
  address.host = host;
  return address;
}

StatusOr<Url> ParseServiceUrl(std::string_view text, uint16_t default_port) {
  Url url;
  url.text = WithoutLogin(text);
  url.scheme = SchemeOf(text);
  text.remove_prefix(url.scheme.size() + kAfterScheme.size());
  // No message quotes the text, because a password may be in the wrong place.
  if (text.find(kAfterScheme) != std::string_view::npos) {
    return InvalidArgument("write {}:// and the login only once, before the first server",
                           url.scheme);
  }
  if (const size_t at = text.rfind('@'); at != std::string_view::npos) {
    const std::string_view login = text.substr(0, at);
    const size_t colon = login.find(':');
    if (colon == std::string_view::npos) {
      return InvalidArgument("the password needs a colon before it: {}://USER:PASSWORD@HOST",
                             url.scheme);
    }
    url.user = PercentDecoded(login.substr(0, colon));
    KV_RETURN_IF_ERROR(CheckSecretIsExpanded("the password", login.substr(colon + 1)));
    url.password = PercentDecoded(login.substr(colon + 1));
    text.remove_prefix(at + 1);
  }
  const size_t slash = text.find('/');
  url.path = slash == std::string_view::npos ? "/" : text.substr(slash);
  for (const std::string_view part : SplitList(text.substr(0, slash))) {
    const std::optional<ServerAddress> server = ParseServerAddress(part, default_port);
    if (!server.has_value()) {
      return InvalidArgument("server {} of the address is wrong; write HOST or HOST:PORT",
                             url.servers.size() + 1);
    }
    url.servers.push_back(*server);
  }
  return url;
}

}  // namespace kvasir
