#include "launch/endpoint.h"

#include <algorithm>
#include <cctype>
#include <chrono>
#include <nlohmann/json.hpp>
#include <string_view>
#include <thread>
#include <vector>

#include "base/control_characters.h"
#include "base/json.h"
#include "base/json_shape.h"
#include "cli/output.h"
#include "http/client.h"
#include "io/url.h"
#include "wire/profile.h"

namespace kvasir {
namespace {

// Null if `json` is not an object with this member.
Json MemberOrNull(const Json& json, const char* name) {
  return json.contains(name) ? json[name] : Json();
}

// Returns the model's entry in a list of GET /v1/models.
StatusOr<Json> ChooseEntry(const std::string& url, const Json& list, const std::string& name) {
  std::vector<Json> entries;
  std::string names;
  for (const Json& entry : MemberOrNull(list, "data")) {
    if (!MemberOrNull(entry, "id").is_string() || entry.contains("task")) continue;
    entries.push_back(entry);
    names += (names.empty() ? "" : ", ") + DumpJson(entry["id"]);
  }
  if (entries.empty()) {
    return NotFound("{} lists no model; check --url, and that a router's servers are ready", url);
  }
  if (name.empty() && entries.size() == 1) return entries.front();
  for (const Json& entry : entries) {
    if (name.empty() ? !ReadModelState(list, entry).sleeps : entry["id"] == name) return entry;
  }
  return NotFound("{} has no {}; give --model one of {}", url,
                  name.empty() ? "loaded model" : "model " + DumpJson(name), names);
}

// Loads the model, and returns its context length. /tokenize does that without computing a token.
StatusOr<uint64_t> AwaitContextTokens(const Endpoint& endpoint, const std::string& name) {
  const std::string request = DumpJson({{"model", name}, {"prompt", "a"}});
  StatusOr<Json> reply = AskEndpoint(endpoint, "/tokenize", request);
  // A server with several models holds the request meanwhile; one with a single model refuses it.
  for (bool is_loading = true; is_loading && reply.status().code() == StatusCode::kUnavailable;) {
    std::this_thread::sleep_for(std::chrono::seconds(1));
    // A router whose servers are down has the same code, so the list decides.
    KV_ASSIGN_OR_RETURN(const Json list, AskEndpoint(endpoint, "/v1/models", ""));
    KV_ASSIGN_OR_RETURN(const Json entry, ChooseEntry(endpoint.url, list, name));
    is_loading = ReadModelState(list, entry).context_tokens == 0;
    reply = AskEndpoint(endpoint, "/tokenize", request);
  }
  KV_RETURN_IF_ERROR(reply.status());
  const Json tokens = MemberOrNull(*reply, "max_model_len");
  if (tokens.is_number_unsigned() && tokens != 0) return tokens.get<uint64_t>();
  return InvalidArgument("{} does not tell the context length of {}; set up the agent by hand",
                         endpoint.url, DumpJson(name));
}

StatusOr<HttpResponse> SendToEndpoint(const Endpoint& endpoint, const char* path,
                                      const std::string& body) {
  using std::chrono::milliseconds;
  constexpr milliseconds kPatience{60'000};
  HttpClient client(endpoint.url, {.connect_timeout = kPatience,
                                   .idle_timeout = body.empty() ? kPatience : milliseconds::max(),
                                   .uses_proxy = endpoint.loopback_host.empty()});
  HttpHeaders headers = {{"Content-Type", "application/json"}};
  if (!endpoint.key.empty()) headers.Add("Authorization", "Bearer " + endpoint.key);
  return client.Send({body.empty() ? "GET" : "POST", path, headers, body});
}

}  // namespace

std::string MetricsOf(const Endpoint& endpoint) {
  const auto reply = SendToEndpoint(endpoint, "/metrics", "");
  return reply.ok() && reply->status == 200 ? reply->body : "";
}

StatusOr<Json> AskEndpoint(const Endpoint& endpoint, const char* path, const std::string& body) {
  const auto reply = SendToEndpoint(endpoint, path, body);
  if (reply.status().code() == StatusCode::kPermissionDenied) {
    return InvalidArgument(
        "the certificate of {} is not trusted, or is for another host; name its CA in "
        "SSL_CERT_FILE",
        endpoint.url);
  }
  if (!reply.ok()) {
    return MakeStatus(StatusCode::kFailedPrecondition,
                      "no server answers at {}; start one with `kvasir serve MODEL`, "
                      "or give its address with --url",
                      MessageOf(reply.status()));
  }
  const int status = reply->status;
  if (status == 401) {
    return InvalidArgument("{} {}; give one of its keys with KVASIR_API_KEY or --api-key",
                           endpoint.url, endpoint.key.empty() ? "needs a key" : "refuses this key");
  }
  Json json = HasSaneShape(reply->body) ? ReadJson(reply->body) : Json();
  if (status == 200 && json.is_object()) return json;
  const std::string url = endpoint.url + path;
  const Json error = MemberOrNull(json, "error"), message = MemberOrNull(error, "message");
  if (status == 404 || !message.is_string())
    return InvalidArgument("{} does not answer as Kvasir does (status {}); check --url", url,
                           status);
  const bool may_pass = MemberOrNull(error, "code") == "unavailable";
  return MakeStatus(may_pass ? StatusCode::kUnavailable : StatusCode::kInternal,
                    fmt::format("{} answers with status {}: {}", url, status, DumpJson(message)));
}

StatusOr<Endpoint> ParseEndpoint(const std::string& url, const std::string& key) {
  if (std::any_of(key.begin(), key.end(), [](unsigned char c) { return std::iscntrl(c) != 0; })) {
    return InvalidArgument("--api-key has a line end or another control character; remove it");
  }
  const StatusOr<Url> parsed = ParseHttpUrl(url);
  KV_RETURN_IF_ERROR(WithPrefix(parsed.status(), "--url"));
  std::string base = parsed->WithoutQuery();
  if (base != parsed->text || url.starts_with("hf:")) {
    return InvalidArgument(
        "--url needs a server's address without a query, as in http://HOST:8080");
  }
  base.erase(base.find_last_not_of('/') + 1);
  if (parsed->path != "/" && base.ends_with("/v1")) base.erase(base.rfind('/'));
  const std::string& host = parsed->server().host;
  const bool is_loopback =
      host == "localhost" || host == "::1" || host == "0.0.0.0" ||
      (host.starts_with("127.") && host.find_first_not_of("0123456789.") == std::string::npos);
  return Endpoint{base, key, is_loopback ? host : ""};
}

StatusOr<OfferedModel> AwaitModel(const Endpoint& endpoint, const std::string& name) {
  KV_ASSIGN_OR_RETURN(const Json list, AskEndpoint(endpoint, "/v1/models", ""));
  KV_ASSIGN_OR_RETURN(Json entry, ChooseEntry(endpoint.url, list, name));
  const ModelState state = ReadModelState(list, entry);
  OfferedModel model = {entry["id"].get<std::string>(), state.context_tokens};
  if (!state.is_loaded || model.context_tokens == 0) {
    PrintError("waiting for {} to load {}\n", endpoint.url,
               WithEscapedControls(DumpJson(model.name)));
    KV_ASSIGN_OR_RETURN(model.context_tokens, AwaitContextTokens(endpoint, model.name));
    KV_ASSIGN_OR_RETURN(const Json later_list, AskEndpoint(endpoint, "/v1/models", ""));
    KV_ASSIGN_OR_RETURN(entry, ChooseEntry(endpoint.url, later_list, model.name));
  }
  const Json inputs = MemberOrNull(MemberOrNull(entry, "architecture"), "input_modalities");
  model.has_vision = std::find(inputs.begin(), inputs.end(), "image") != inputs.end();
  return model;
}

}  // namespace kvasir
