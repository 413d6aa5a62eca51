// RouterClient: how a router tells a server which of its clients has sent a request.
//
// A router may check its clients' API keys itself, and use one key of its own towards a server. The
// server then sees that key in all requests, so the router names the client in further headers. Any
// sender can forge those. They therefore only subdivide what belongs to the request's API key, and
// never give access to the data of another key.
// Thread: pure functions.
#ifndef KVASIR_WIRE_ROUTER_CLIENT_H_
#define KVASIR_WIRE_ROUTER_CLIENT_H_

#include <string>
#include <string_view>

#include "http/parser.h"
#include "wire/fields.h"

namespace kvasir {

// The header kClientField has "ID NAME", and kKeyGroupField has the group.
struct RouterClient {
  // A hash of the client's key: its ClientMark without a salt (client_mark.h). Empty if the request
  // names no client.
  std::string id;
  std::string name;  // The name of the client's key, for logs and metrics. May be empty.
  // The group of keys with which the client shares the KV of system prompts. May be empty.
  std::string key_group = {};
};

// Whether `name` is valid for a key or a group: 1 to 64 letters, digits and the characters . _ - @.
bool IsKeyName(std::string_view name);

// Returns the value of kClientField for the client with this key and name.
std::string FormatRouterClient(std::string_view key, std::string_view name);
// Adds the header that names a client's group, unless `key_group` is empty.
void AddRouterKeyGroup(const std::string& key_group, HttpHeaders* headers);

// Reads the client from the request's headers. An invalid name or group stays empty. Without a valid
// id, all fields do.
RouterClient RouterClientOf(const HttpRequest& request);
// Returns the sender's name for logs and metrics: "KEY/CLIENT", or only the part that is not empty.
// KEY is `key_name`, the name of the request's own API key, and CLIENT is RouterClient::name.
std::string NameWithClient(const std::string& key_name, const HttpRequest& request);

}  // namespace kvasir

#endif  // KVASIR_WIRE_ROUTER_CLIENT_H_
