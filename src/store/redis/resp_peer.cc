#include "store/redis/resp_peer.h"

#include <algorithm>
#include <set>
#include <utility>

namespace kvasir {
namespace {

constexpr int kPeerRounds = 4;
constexpr TimeUs kReconnectWaitUs = 300'000;

// Drives the connections until none is `busy`, or until `deadline`.
void DriveConnections(const std::set<RedisConnection*>& connections, TimeUs deadline,
                      bool (*busy)(const RedisConnection*)) {
  while (true) {
    const TimeUs now = SteadyClock().Now();
    TimeUs until = std::min(deadline, now + 1'000'000);
    std::vector<RedisConnection::Ended> ended;
    std::vector<pollfd> events;
    for (RedisConnection* connection : connections) {
      connection->Work(now, &ended);
      until = std::min(until, connection->AddEvents(now, &events));
    }
    for (const RedisConnection::Ended& each : ended) each.command.done(each.reply);
    if (now >= deadline || std::ranges::none_of(connections, busy)) return;
    ::poll(events.data(), events.size(),
           static_cast<int>(std::max<TimeUs>(0, until - now + 999) / 1000));
  }
}

// Gives failed connections another try, so that a server is used as soon as it is back.
void Reconnect(std::set<RedisConnection*> connections) {
  const auto trying = [](const RedisConnection* each) { return !each->ready() && !each->pauses(); };
  std::erase_if(connections, [&trying](RedisConnection* each) {
    if (!each->pauses()) DriveConnections({each}, 0, trying);
    return !each->pauses();
  });
  for (RedisConnection* connection : connections) connection->EndPause();
  DriveConnections(connections, SteadyClock().Now() + kReconnectWaitUs, trying);
}

void SendCall(RedisConnection& connection, RespPeer::Call& call) {
  RedisCommand command;
  command.done = [&call, &connection](const RespReply& reply) {
    call.reply = reply;
    if (!call.failed() || !reply.text.empty()) return;
    call.reply.text =
        connection.takes_commands() ? "it closed the connection" : connection.problem();
    call.server = {};
  };
  if (!connection.takes_commands()) return command.done(RedisConnection::WithoutReply({}).reply);
  if (call.reply.text.starts_with("ASK ")) {
    RedisCommand asking;
    asking.text = EncodeRespCommand({"ASKING"});
    asking.done = [](const RespReply&) {};
    connection.Send(std::move(asking), /*urgent=*/true);
  }
  const bool has_value = call.value != nullptr || call.block != nullptr;
  command.text = EncodeRespCommand(call.words, has_value ? 1 + call.last_words.size() : 0);
  if (call.value != nullptr) command.value = std::as_bytes(std::span(*call.value));
  command.value_owner = call.value;
  if (call.block != nullptr) {
    command.value = call.block->bytes();
    command.value_owner = call.block;
  }
  if (call.place != nullptr)
    command.place = std::make_shared<std::span<std::byte>>(call.place->bytes());
  for (const std::string& word : call.last_words) command.after_value += EncodeRespString(word);
  connection.Send(std::move(command), /*urgent=*/true);
}

}  // namespace

RespPeer::RespPeer(Url url, StoreAccess access)
    : url_(std::move(url)), access_(std::move(access)), is_cluster_(IsRedisCluster(url_)) {}

void RespPeer::Run(std::span<Call> calls) {
  if (!calls.empty()) calls.front().peer->Exchange(calls);
}

void RespPeer::Exchange(std::span<Call> calls) {
  std::vector<std::pair<Call*, RedisConnection*>> open;
  for (Call& call : calls) open.emplace_back(&call, nullptr);
  for (int round = 0; round < kPeerRounds && !open.empty(); ++round) {
    std::set<RedisConnection*> connections;
    for (auto& [call, connection] : open) {
      connection = &call->peer->ConnectionFor(*call);
      connections.insert(connection);
    }
    Reconnect(connections);
    for (const auto& [call, connection] : open) SendCall(*connection, *call);
    DriveConnections(connections, kNever,
                     [](const RedisConnection* each) { return !each->idle(); });
    std::erase_if(open, [](const auto& each) { return !each.first->peer->Redirect(*each.first); });
  }
}

RedisConnection& RespPeer::ConnectionFor(Call& call) {
  if (call.server.host.empty()) {
    const auto working = std::ranges::find_if(
        connections_, [](const auto& each) { return each.second.takes_commands(); });
    call.server = working != connections_.end() ? working->first
                                                : url_.servers[next_seed_++ % url_.servers.size()];
  }
  RedisConnection& connection =
      connections_.try_emplace(call.server, url_, call.server, access_).first->second;
  connection.KeepLargeValues();
  return connection;
}

// Whether the call is to be sent again, to the server that it now names.
bool RespPeer::Redirect(Call& call) {
  if (!call.failed() || is_node()) return false;
  // Any server of a cluster can stand in for one that has not replied, except to list its keys.
  if (call.server.host.empty())
    return is_cluster_ && call.words[0] != "SCAN" && call.words[0] != "DBSIZE";
  const std::optional<ServerAddress> target = RedirectionOf(call.reply.text, call.server.host);
  if (!target.has_value()) return false;
  is_cluster_ = true;
  call.server = *target;
  return true;
}

StatusOr<RespReply> RespPeer::Ask(std::vector<std::string> words, const ServerAddress& server) {
  Call call = {.peer = this, .words = std::move(words), .server = server};
  Run({&call, 1});
  if (call.failed()) return Internal("{}", call.reply.text);
  return std::move(call.reply);
}

StatusOr<std::vector<ServerAddress>> RespPeer::Masters() {
  Call call = {this, {"CLUSTER", "SLOTS"}};
  Run({&call, 1});
  if (call.reply.elements.empty()) {
    if (is_cluster_) return Internal("it does not say where its slots are: {}", call.reply.text);
    return url_.servers;
  }
  std::vector<ServerAddress> masters;
  for (const RespReply& range : call.reply.elements) {
    const std::optional<ServerAddress> master = MasterOfSlots(range, call.server.host);
    if (master.has_value() && std::ranges::count(masters, *master) == 0) masters.push_back(*master);
  }
  return masters;
}

}  // namespace kvasir
