#include "gateway/gateway.h"

#include <algorithm>

#include "base/standard_streams.h"

namespace kvasir {

StatusOr<std::unique_ptr<Gateway>> Gateway::Open(Listener listener, const NodeDoor& door,
                                                 Options options) {
  KV_ASSIGN_OR_RETURN(const auto memory, TransitMemory::Create(options.transit_bytes));
  options.values.allocate = [memory](size_t bytes) {
    return memory->Take(bytes, SteadyClock().Now());
  };
  const auto refusal_count = [memory, in_node = options.node_refusal_count] {
    return memory->refusal_count() + in_node();
  };
  return std::unique_ptr<Gateway>(
      new Gateway(std::move(listener), door, options.values, refusal_count));
}

void Gateway::Run(const std::stop_token& stop) {
  constexpr int kTurnMs = 100;
  while (!stop.stop_requested()) {
    const int socket = listener_.Accept();
    // If the process has no descriptor left, the listener stays ready, and only a pause helps.
    pollfd event = {errno == EAGAIN ? listener_.descriptor->get() : -1, POLLIN, 0};
    clients_.remove_if([](const auto& client) {
      return client->done.wait_for(std::chrono::seconds(0)) != std::future_status::timeout;
    });
    if (socket >= 0) Admit(socket);
    client_count_ = clients_.size();
    if (socket < 0) poll(&event, 1, kTurnMs);
  }
  for (const auto& client : clients_) shutdown(client->socket, SHUT_RDWR);
}

void Gateway::Admit(int socket) {
  if (clients_.size() >= shared_.door.max_connections) {
    ++shared_.closed_connections;
    // Connections without a login give way, so that they lock no client out.
    const auto guest = std::ranges::find_if_not(clients_, &Client::is_logged_in);
    if (guest == clients_.end()) {
      constexpr std::string_view kFull = "-ERR max number of clients reached\r\n";
      send(Descriptor(socket).get(), kFull.data(), kFull.size(), MSG_NOSIGNAL);
      return;
    }
    shutdown((*guest)->socket, SHUT_RDWR);
    clients_.erase(guest);
  }
  Client& client = *clients_.emplace_back(new Client{socket, shared_});
  // If the system refuses a thread, the future is deferred, and only this client is dropped.
  client.done = std::async(ServeRedisClient, std::ref(client));
}

std::string Gateway::Metrics() {
  PrometheusText text;
  const auto count = [&text](std::string_view name, std::string_view help, uint64_t value) {
    text.Counter(fmt::format("kvasir_gateway_{}_total", name), help, value);
  };
  text.Gauge("kvasir_gateway_connections", "Connected clients", client_count_.load());
  AppendLogMetrics("kvasir_gateway", &text);
  count("hits", "GETs that got a value", shared_.hits);
  count("misses", "GETs that got none", shared_.misses);
  count("sent_bytes", "Bytes of values sent to clients", shared_.sent_bytes);
  count("stored_bytes", "Bytes of values taken from clients", shared_.stored_bytes);
  count("failed_commands", "Reads and writes that got an error", shared_.failures);
  count("refused_logins", "Logins with a wrong password", shared_.refused_logins);
  count("closed_connections", "Clients that broke a rule or a limit", shared_.closed_connections);
  count("slow_clients", "Times that a slow client lost its memory to others", shared_.slow_clients);
  shared_.values.AppendMetrics(&text);
  return text.Take();
}

}  // namespace kvasir
