#include "store/import/unimported_texts.h"

#include <map>
#include <memory>

#include "store/import/import_source.h"
#include "store/node/node_protocol.h"

namespace kvasir {

Status NeedsImport(const std::string& source, const std::string& argument) {
  return InvalidArgument(
      "{} has stored responses or erasures that were not imported, and it now keeps only KV. Stop "
      "the processes of 0.13.0 that write to it, and run `kvasir import {}` with a server's "
      "options. Import every node of a fleet, and every server's folder; the changelog has the "
      "steps",
      source, argument);
}

Status UnimportedTexts::CheckAtStart() {
  for (const UnconfirmedDrop& store : Find()) {
    if (!store.will_retry) return InvalidArgument("--kv-remote: {}", store.reason);
  }
  return OkStatus();
}

std::vector<UnconfirmedDrop> UnimportedTexts::Find() {
  std::map<std::string, std::shared_ptr<RespPeer>> unchecked;  // By address.
  for (const StoreMap::Node& node : members_.map().nodes) {
    if (checked_.contains(node.address)) continue;
    if (const StatusOr<Url> url = ParseStoreUrl(members_.url_of(node.address)); url.ok())
      unchecked[node.address] = members_.open_peer(*url, members_.access);
  }

  // All at once, because each store that hangs takes seconds.
  std::vector<RespPeer::Call> probes;
  for (const auto& [address, peer] : unchecked)
    probes.push_back({peer.get(), {peer->is_node() ? kOnlyKvCommand : "GET", "kvasir:probe"}});
  RespPeer::Run(probes);

  std::vector<UnconfirmedDrop> stores;
  auto member = unchecked.begin();
  for (const RespPeer::Call& probe : probes) {
    const std::string address = (member++)->first;
    if (probe.failed()) {
      stores.push_back({address,
                        "it has not answered since this server's start, and may have responses of "
                        "0.13.0; start it, and import them if it says so",
                        /*will_retry=*/true});
      continue;
    }
    const StatusOr<bool> has_texts =
        probe.peer->is_node() ? probe.reply.number != kOnlyKvReply
                              : AwaitsImport(*OpenRedisSource(unchecked[address]), UnixTimeUs());
    if (has_texts.value_or(false)) {
      const Status refusal = NeedsImport(address, probe.peer->is_node() ? "ITS_FOLDER" : address);
      stores.push_back({address, std::string(MessageOf(refusal)), /*will_retry=*/false});
    } else if (has_texts.ok()) {
      checked_.insert(address);
    }
  }
  return stores;
}

}  // namespace kvasir
