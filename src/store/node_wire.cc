#include "store/node_wire.h"

#include <arpa/inet.h>
#include <dlfcn.h>
#include <ifaddrs.h>
#include <netdb.h>
#include <pthread.h>
#include <signal.h>
#include <sys/socket.h>
#include <ucp/api/ucp.h>
#include <ucs/config/global_opts.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <chrono>
#include <cstdlib>
#include <cstring>
#include <map>
#include <unordered_map>
#include <utility>

#include "base/check.h"
#include "io/descriptor.h"
#include "io/socket_address.h"

namespace kvasir {

#define KV_UCX_FUNCTIONS(each)                                                                     \
  each(ucp_config_read) each(ucp_config_modify) each(ucp_config_release) each(ucp_init_version)    \
      each(ucp_cleanup) each(ucp_worker_create) each(ucp_worker_destroy) each(ucp_worker_progress) \
          each(ucp_worker_get_efd) each(ucp_worker_arm) each(ucp_worker_set_am_recv_handler)       \
              each(ucp_listener_create) each(ucp_listener_destroy) each(ucp_listener_query)        \
                  each(ucp_listener_reject) each(ucp_ep_create) each(ucp_ep_close_nbx)             \
                      each(ucp_am_send_nbx) each(ucp_am_recv_data_nbx)                             \
                          each(ucp_request_check_status) each(ucp_request_free)                    \
                              each(ucs_status_string) each(ucs_global_opts_set_value)

// The functions of UCX, under their own names.
struct Ucx {
#define KV_UCX_DECLARE(name) decltype(&::name) name = nullptr;
  KV_UCX_FUNCTIONS(KV_UCX_DECLARE)
#undef KV_UCX_DECLARE
};

namespace {

constexpr const char* kUcxFile = "libucp.so.0";
constexpr unsigned kMessageId = 1, kPartId = 2;
// A block is sent in parts of this size. Smaller ones cost more system calls. Larger ones leave the
// processor's cache before they are copied to their place.
constexpr size_t kPartBytes = 190'000;
constexpr const char* kSegmentBytes = "192K";  // UCX's limit, for a part with its headers.
constexpr std::chrono::milliseconds kEndLimit{500};

// memcpy for a destination that is not in the processor's cache: copies in pieces, and fetches the place
// of the next piece meanwhile. For more than 2 KB, memcpy may choose an instruction that is slower here.
void CopyToColdMemory(std::byte* to, const std::byte* from, size_t bytes) {
  constexpr size_t kPiece = 1024, kCacheLine = 64;
  for (size_t at = 0; at < bytes; at += kPiece) {
    for (size_t next = at + kPiece; next < std::min(bytes, at + 2 * kPiece); next += kCacheLine) {
      __builtin_prefetch(to + next, /*to write*/ 1);
    }
    std::memcpy(to + at, from + at, std::min(kPiece, bytes - at));
  }
}

// Loads the library, which then stays.
StatusOr<Ucx> LoadUcx() {
  // Otherwise UCX intercepts mmap, madvise and others in the whole process, to notice when memory
  // that it has registered is freed. Kvasir's buffers live as long as the connections.
  setenv("UCX_MEM_EVENTS", "no", /*overwrite=*/0);
  // Both sides of a connection need the same limit.
  setenv("UCX_TCP_RX_SEG_SIZE", kSegmentBytes, /*overwrite=*/0);
  // It sets handlers for SIGSEGV, SIGHUP and others when it is loaded.
  std::array<struct sigaction, 32> actions{};
  for (int i = 1; i < 32; ++i) sigaction(i, nullptr, &actions[static_cast<size_t>(i)]);
  void* const library = dlopen(kUcxFile, RTLD_NOW | RTLD_LOCAL);
  for (int i = 1; i < 32; ++i) sigaction(i, &actions[static_cast<size_t>(i)], nullptr);
  if (library == nullptr) {
    return NotFound("storage nodes need the UCX library: {}; install the package libucx0",
                    dlerror());
  }
  Ucx ucx;
#define KV_UCX_LOAD(name)                                                 \
  ucx.name = reinterpret_cast<decltype(ucx.name)>(dlsym(library, #name)); \
  if (ucx.name == nullptr) return NotFound("{} has no {}", kUcxFile, #name);
  KV_UCX_FUNCTIONS(KV_UCX_LOAD)
#undef KV_UCX_LOAD
  // Errors come back to us, and are told once.
  if (std::getenv("UCX_LOG_LEVEL") == nullptr) ucx.ucs_global_opts_set_value("LOG_LEVEL", "fatal");
  return ucx;
}

// The host's first IPv4 address, or else its first address: "localhost" has both kinds.
StatusOr<SocketAddress> LookUp(const ServerAddress& address) {
  const StatusOr<std::vector<SocketAddress>> found = ResolveHost(address);
  if (!found.ok()) {
    return InvalidArgument("{}: {}; check the host name", address.host, MessageOf(found.status()));
  }
  for (const SocketAddress& each : *found) {
    if (each.storage.ss_family == AF_INET) return each;
  }
  return found->front();
}

// The network device that has this address; empty: all or none.
std::string DeviceOf(const SocketAddress& address) {
  const auto host_of = [](const sockaddr* any) {
    std::array<char, NI_MAXHOST> host{};
    const socklen_t bytes = any->sa_family == AF_INET ? sizeof(sockaddr_in) : sizeof(sockaddr_in6);
    getnameinfo(any, bytes, host.data(), host.size(), nullptr, 0, NI_NUMERICHOST);
    return std::string(host.data());
  };
  const std::string host = host_of(address.any());
  std::string device;
  ifaddrs* list = nullptr;
  if (getifaddrs(&list) != 0) return device;
  for (const ifaddrs* each = list; each != nullptr; each = each->ifa_next) {
    if (each->ifa_addr == nullptr || each->ifa_addr->sa_family != address.storage.ss_family)
      continue;
    if (host_of(each->ifa_addr) == host) device = each->ifa_name;
  }
  freeifaddrs(list);
  return device;
}

// From where this machine reaches the address.
SocketAddress SourceFor(const SocketAddress& target) {
  SocketAddress source = target;
  const Descriptor probe(socket(target.storage.ss_family, SOCK_DGRAM | SOCK_CLOEXEC, 0));
  // For UDP this sends nothing, and only chooses the route.
  if (connect(probe.get(), target.any(), target.bytes) == 0) {
    getsockname(probe.get(), source.any(), &source.bytes);
  }
  return source;
}

}  // namespace

struct NodeWire::State {
  // Comes with each part of a block.
  struct PartHeader {
    uint64_t block = 0;
    uint64_t offset = 0;
  };
  // A message or block under way. Its address is what UCX gives back to us.
  struct Transfer {
    State* state = nullptr;
    Event event;                      // What is reported at the end, unless it is a message.
    size_t parts = 0;                 // That UCX is transferring.
    size_t missing = 0;               // kReceived: bytes that the peer has not sent.
    std::vector<PartHeader> headers;  // kSent
  };

  Ucx ucx;
  ucp_context_h context = nullptr;
  ucp_worker_h worker = nullptr;
  ucp_listener_h listener = nullptr;
  int descriptor = -1;
  uint16_t port = 0;
  size_t max_peers = 1;
  uint64_t next_peer = 1;
  uint64_t moved = 0;
  bool idle = false;                                 // UCX had nothing to do.
  std::unordered_map<uint64_t, ucp_ep_h> endpoints;  // By peer.
  std::unordered_map<ucp_ep_h, uint64_t> peers;
  std::unordered_map<Transfer*, std::unique_ptr<Transfer>> transfers;
  std::map<std::pair<uint64_t, uint64_t>, Transfer*> expected;  // By peer and block.
  std::unordered_map<uint64_t, size_t> unsent_bytes;  // By peer: messages that it has not taken.
  std::vector<void*> closing;                         // Requests of UCX.
  std::vector<ucp_conn_request_h> arrivals;
  std::vector<Event> lost;
  std::vector<Event> events;

  Status Open(const std::string& device);
  void Destroy();
  uint64_t Add(const ucp_ep_params_t& wanted, std::string* problem);
  void CloseEndpoint(uint64_t peer);
  void Refuse(Transfer* transfer);
  void Admit();
  void Step();

  Transfer* Start(Event event) {
    auto transfer = std::make_unique<Transfer>();
    transfer->state = this;
    transfer->event = std::move(event);
    transfer->event.good = true;
    Transfer* const started = transfer.get();
    transfers.emplace(started, std::move(transfer));
    return started;
  }
  static size_t SizeOf(const Transfer& message) {
    return sizeof(Transfer) + message.event.text.size();
  }
  // `request` is what UCX returned when it was asked to transfer a part.
  void Follow(Transfer* transfer, void* request) {
    ++transfer->parts;
    if (!UCS_PTR_IS_PTR(request)) EndPart(transfer, UCS_PTR_RAW_STATUS(request));
  }
  void EndPart(Transfer* transfer, ucs_status_t status) {
    --transfer->parts;
    transfer->event.good &= status == UCS_OK;
    // That a message was sent does not mean that the peer reads it.
    if (status == UCS_OK && transfer->event.type != Event::Type::kMessage) ++moved;
    EndIfDone(transfer);
  }
  void EndIfDone(Transfer* transfer) {
    if (transfer->parts > 0 || transfer->missing > 0) return;
    if (transfer->event.type != Event::Type::kMessage) {
      events.push_back(std::move(transfer->event));
    } else if (const auto bytes = unsent_bytes.find(transfer->event.peer);
               (bytes->second -= SizeOf(*transfer)) == 0) {
      unsent_bytes.erase(bytes);
    }
    transfers.erase(transfer);
  }

  // UCX calls these from ucp_worker_progress, and some also from the functions that send.
  static void OnSent(void* request, ucs_status_t status, void* transfer) {
    auto* const sent = static_cast<Transfer*>(transfer);
    sent->state->ucx.ucp_request_free(request);
    sent->state->EndPart(sent, status);
  }
  static void OnReceived(void* request, ucs_status_t status, size_t, void* transfer) {
    OnSent(request, status, transfer);
  }
  static void OnLost(void* state, ucp_ep_h endpoint, ucs_status_t status);
  static void OnArrival(ucp_conn_request_h arrival, void* state) {
    static_cast<State*>(state)->arrivals.push_back(arrival);
  }
  static ucs_status_t OnMessage(void* state, const void* header, size_t header_bytes, void* data,
                                size_t bytes, const ucp_am_recv_param_t* how);
  static ucs_status_t OnPart(void* state, const void* header, size_t header_bytes, void* data,
                             size_t bytes, const ucp_am_recv_param_t* how);
  uint64_t SenderOf(const ucp_am_recv_param_t& how) const;
};

Status NodeWire::State::Open(const std::string& device) {
  ucp_config_t* config = nullptr;
  if (ucx.ucp_config_read(nullptr, nullptr, &config) != UCS_OK) {
    return InvalidArgument("UCX cannot read its settings; check the variables UCX_*");
  }
  const auto set = [&](const char* name, const std::string& value) {
    if (std::getenv((std::string("UCX_") + name).c_str()) != nullptr) return;
    ucx.ucp_config_modify(config, name, value.c_str());
  };
  // By default UCX spreads a block over all network devices that it finds, which is slow and
  // unsteady.
  if (!device.empty() && std::getenv("UCX_TLS") == nullptr) set("NET_DEVICES", device);
  set("TLS", "tcp");
  set("MAX_RNDV_RAILS", "1");
  // Over TCP, asking the receiver for each part only costs time.
  if (std::getenv("UCX_TLS") == nullptr) set("RNDV_THRESH", "inf");
  ucp_params_t params = {};
  params.field_mask = UCP_PARAM_FIELD_FEATURES;
  params.features = UCP_FEATURE_AM | UCP_FEATURE_WAKEUP;
  ucs_status_t status =
      ucx.ucp_init_version(UCP_API_MAJOR, UCP_API_MINOR, &params, config, &context);
  ucx.ucp_config_release(config);
  ucp_worker_params_t worker_params = {};
  worker_params.field_mask = UCP_WORKER_PARAM_FIELD_THREAD_MODE;
  worker_params.thread_mode = UCS_THREAD_MODE_SINGLE;
  if (status == UCS_OK) status = ucx.ucp_worker_create(context, &worker_params, &worker);
  if (status == UCS_OK) status = ucx.ucp_worker_get_efd(worker, &descriptor);
  for (const unsigned id : {kMessageId, kPartId}) {
    ucp_am_handler_param_t handler = {};
    handler.field_mask = UCP_AM_HANDLER_PARAM_FIELD_ID | UCP_AM_HANDLER_PARAM_FIELD_FLAGS |
                         UCP_AM_HANDLER_PARAM_FIELD_CB | UCP_AM_HANDLER_PARAM_FIELD_ARG;
    handler.id = id;
    handler.flags = UCP_AM_FLAG_WHOLE_MSG;
    handler.cb = id == kMessageId ? OnMessage : OnPart;
    handler.arg = this;
    if (status == UCS_OK) status = ucx.ucp_worker_set_am_recv_handler(worker, &handler);
  }
  if (status == UCS_OK) return OkStatus();
  return Internal("UCX cannot use the network{}{}: {}; check the variables UCX_*",
                  device.empty() ? "" : " device ", device, ucx.ucs_status_string(status));
}

void NodeWire::State::Destroy() {
  if (listener != nullptr) ucx.ucp_listener_destroy(std::exchange(listener, nullptr));
  if (worker != nullptr) ucx.ucp_worker_destroy(std::exchange(worker, nullptr));
  if (context != nullptr) ucx.ucp_cleanup(std::exchange(context, nullptr));
}

// A new peer, or 0 and why there is none.
uint64_t NodeWire::State::Add(const ucp_ep_params_t& wanted, std::string* problem) {
  ucp_ep_params_t params = wanted;
  params.field_mask |= UCP_EP_PARAM_FIELD_ERR_HANDLING_MODE | UCP_EP_PARAM_FIELD_ERR_HANDLER;
  params.err_mode = UCP_ERR_HANDLING_MODE_PEER;  // Else a dead peer is never noticed.
  params.err_handler.cb = OnLost;
  params.err_handler.arg = this;
  ucp_ep_h endpoint = nullptr;
  const ucs_status_t status = ucx.ucp_ep_create(worker, &params, &endpoint);
  if (status != UCS_OK) {
    *problem = ucx.ucs_status_string(status);
    return 0;
  }
  const uint64_t peer = next_peer++;
  endpoints.emplace(peer, endpoint);
  peers.emplace(endpoint, peer);
  return peer;
}

void NodeWire::State::CloseEndpoint(uint64_t peer) {
  const auto found = endpoints.find(peer);
  if (found == endpoints.end()) return;
  for (auto each = expected.lower_bound({peer, 0});
       each != expected.end() && each->first.first == peer;) {
    Refuse((each++)->second);
  }
  const ucp_ep_h endpoint = found->second;
  endpoints.erase(found);
  peers.erase(endpoint);
  ucp_request_param_t how = {};
  how.op_attr_mask = UCP_OP_ATTR_FIELD_FLAGS;
  how.flags = UCP_EP_CLOSE_FLAG_FORCE;
  void* const request = ucx.ucp_ep_close_nbx(endpoint, &how);
  if (UCS_PTR_IS_PTR(request)) closing.push_back(request);
}

// Takes no more of an expected block.
void NodeWire::State::Refuse(Transfer* transfer) {
  expected.erase({transfer->event.peer, transfer->event.block});
  transfer->event.good = false;
  transfer->missing = 0;
  EndIfDone(transfer);
}

void NodeWire::State::OnLost(void* state, ucp_ep_h endpoint, ucs_status_t status) {
  auto* const self = static_cast<State*>(state);
  const auto peer = self->peers.find(endpoint);
  if (peer == self->peers.end()) return;
  Event event;
  event.type = Event::Type::kLost;
  event.peer = peer->second;
  event.text = status == UCS_ERR_REJECTED ? "it has too many connections"
                                          : self->ucx.ucs_status_string(status);
  self->lost.push_back(std::move(event));
}

uint64_t NodeWire::State::SenderOf(const ucp_am_recv_param_t& how) const {
  if (listener == nullptr) return peers.empty() ? 0 : peers.begin()->second;
  if ((how.recv_attr & UCP_AM_RECV_ATTR_FIELD_REPLY_EP) == 0) return 0;
  const auto found = peers.find(how.reply_ep);
  return found == peers.end() ? 0 : found->second;
}

ucs_status_t NodeWire::State::OnMessage(void* state, const void*, size_t, void* data, size_t bytes,
                                        const ucp_am_recv_param_t* how) {
  auto* const self = static_cast<State*>(state);
  Event event;
  event.peer = self->SenderOf(*how);
  if (event.peer == 0 || (how->recv_attr & UCP_AM_RECV_ATTR_FLAG_RNDV) != 0) return UCS_OK;
  event.text.assign(static_cast<const char*>(data), bytes);
  ++self->moved;
  self->events.push_back(std::move(event));
  return UCS_OK;
}

ucs_status_t NodeWire::State::OnPart(void* state, const void* header_data, size_t header_bytes,
                                     void* data, size_t bytes, const ucp_am_recv_param_t* how) {
  auto* const self = static_cast<State*>(state);
  PartHeader header;
  if (header_bytes != sizeof(header)) return UCS_OK;
  std::memcpy(&header, header_data, sizeof(header));
  const auto found = self->expected.find({self->SenderOf(*how), header.block});
  if (found == self->expected.end()) return UCS_OK;
  Transfer* const transfer = found->second;
  const size_t size = transfer->event.bytes;
  if (bytes > transfer->missing || header.offset > size || bytes > size - header.offset) {
    self->Refuse(transfer);
    return UCS_OK;
  }
  transfer->missing -= bytes;
  if (transfer->missing == 0) self->expected.erase(found);
  std::byte* const place = transfer->event.buffer->bytes().data() + header.offset;
  if ((how->recv_attr & UCP_AM_RECV_ATTR_FLAG_RNDV) == 0) {
    CopyToColdMemory(place, static_cast<const std::byte*>(data), bytes);
    self->Follow(transfer, nullptr);  // It has ended already.
    return UCS_OK;
  }
  // The data is still at the sender.
  ucp_request_param_t receive = {};
  receive.op_attr_mask = UCP_OP_ATTR_FIELD_CALLBACK | UCP_OP_ATTR_FIELD_USER_DATA;
  receive.cb.recv_am = OnReceived;
  receive.user_data = transfer;
  self->Follow(transfer,
               self->ucx.ucp_am_recv_data_nbx(self->worker, data, place, bytes, &receive));
  return UCS_INPROGRESS;
}

// Lets in those who asked to connect.
void NodeWire::State::Admit() {
  for (const ucp_conn_request_h arrival : std::exchange(arrivals, {})) {
    if (endpoints.size() >= max_peers) {
      ucx.ucp_listener_reject(listener, arrival);
      continue;
    }
    ucp_ep_params_t params = {};
    params.field_mask = UCP_EP_PARAM_FIELD_CONN_REQUEST;
    params.conn_request = arrival;
    std::string problem;
    Event event;
    event.type = Event::Type::kOpened;
    event.peer = Add(params, &problem);
    if (event.peer != 0) events.push_back(std::move(event));
  }
}

void NodeWire::State::Step() {
  // A block that has come is checked at once, while it is in the processor's cache.
  idle = false;
  while (events.empty() && !idle) idle = ucx.ucp_worker_progress(worker) == 0;
  Admit();
  for (Event& event : std::exchange(lost, {})) {
    CloseEndpoint(event.peer);
    events.push_back(std::move(event));
  }
  std::erase_if(closing, [this](void* request) {
    if (ucx.ucp_request_check_status(request) == UCS_INPROGRESS) return false;
    ucx.ucp_request_free(request);
    return true;
  });
}

StatusOr<std::unique_ptr<NodeWire>> NodeWire::Create(const std::string& device) {
  static const StatusOr<Ucx> ucx = LoadUcx();
  if (!ucx.ok()) return ucx.status();
  auto state = std::make_unique<State>();
  state->ucx = *ucx;
  // UCX starts a thread, which must not take the signals that others wait for.
  sigset_t all, before;
  sigfillset(&all);
  pthread_sigmask(SIG_BLOCK, &all, &before);
  const Status status = state->Open(device);
  pthread_sigmask(SIG_SETMASK, &before, nullptr);
  std::unique_ptr<NodeWire> wire(new NodeWire(std::move(state)));
  if (!status.ok()) return status;
  return wire;
}

StatusOr<std::unique_ptr<NodeWire>> NodeWire::Connect(const ServerAddress& address) {
  KV_ASSIGN_OR_RETURN(const SocketAddress target, LookUp(address));
  KV_ASSIGN_OR_RETURN(std::unique_ptr<NodeWire> wire, Create(DeviceOf(SourceFor(target))));
  ucp_ep_params_t params = {};
  params.field_mask = UCP_EP_PARAM_FIELD_FLAGS | UCP_EP_PARAM_FIELD_SOCK_ADDR;
  params.flags = UCP_EP_PARAMS_FLAGS_CLIENT_SERVER;
  params.sockaddr = {target.any(), target.bytes};
  std::string problem;
  if (wire->state_->Add(params, &problem) == 0) return Internal("{}", problem);
  return wire;
}

StatusOr<std::unique_ptr<NodeWire>> NodeWire::Listen(const ServerAddress& address,
                                                     size_t max_peers) {
  KV_ASSIGN_OR_RETURN(SocketAddress own, LookUp(address));
  {
    // UCX would not say why an address cannot be used.
    const Descriptor probe(socket(own.storage.ss_family, SOCK_STREAM | SOCK_CLOEXEC, 0));
    const int on = 1;
    setsockopt(probe.get(), SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on));
    if (bind(probe.get(), own.any(), own.bytes) != 0) {
      return InvalidArgument("{}: {}", address.Text(), std::strerror(errno));
    }
  }
  // Without it, a node that was stopped cannot use its port again for a minute. UCX reads this
  // setting from the environment only.
  setenv("UCX_TCP_CM_REUSEADDR", "y", /*overwrite=*/0);
  KV_ASSIGN_OR_RETURN(std::unique_ptr<NodeWire> wire, Create(DeviceOf(own)));
  State& state = *wire->state_;
  state.max_peers = max_peers;
  ucp_listener_params_t params = {};
  params.field_mask = UCP_LISTENER_PARAM_FIELD_SOCK_ADDR | UCP_LISTENER_PARAM_FIELD_CONN_HANDLER;
  params.sockaddr = {own.any(), own.bytes};
  params.conn_handler = {State::OnArrival, &state};
  ucs_status_t status = state.ucx.ucp_listener_create(state.worker, &params, &state.listener);
  ucp_listener_attr_t attributes = {};
  attributes.field_mask = UCP_LISTENER_ATTR_FIELD_SOCKADDR;
  if (status == UCS_OK) status = state.ucx.ucp_listener_query(state.listener, &attributes);
  if (status != UCS_OK) {
    return Internal("{}: {}", address.Text(), state.ucx.ucs_status_string(status));
  }
  // The port is at the same place in addresses of IPv6.
  state.port = ntohs(reinterpret_cast<const sockaddr_in*>(&attributes.sockaddr)->sin_port);
  return wire;
}

NodeWire::NodeWire(std::unique_ptr<State> state) : state_(std::move(state)) {}

NodeWire::~NodeWire() {
  std::vector<Event> ignored;
  End(&ignored);
}

uint64_t NodeWire::server() const {
  return state_->endpoints.empty() ? 0 : state_->endpoints.begin()->first;
}
uint16_t NodeWire::port() const { return state_->port; }
int NodeWire::descriptor() const { return state_->descriptor; }

void NodeWire::Send(uint64_t peer, std::string text) {
  const auto endpoint = state_->endpoints.find(peer);
  if (endpoint == state_->endpoints.end()) return;
  Event event;
  event.peer = peer;
  event.text = std::move(text);
  State::Transfer* const transfer = state_->Start(std::move(event));
  state_->unsent_bytes[peer] += State::SizeOf(*transfer);
  ucp_request_param_t how = {};
  how.op_attr_mask =
      UCP_OP_ATTR_FIELD_CALLBACK | UCP_OP_ATTR_FIELD_USER_DATA | UCP_OP_ATTR_FIELD_FLAGS;
  how.flags = UCP_AM_SEND_FLAG_EAGER | UCP_AM_SEND_FLAG_REPLY;
  how.cb.send = State::OnSent;
  how.user_data = transfer;
  const std::string& kept = transfer->event.text;
  state_->Follow(transfer, state_->ucx.ucp_am_send_nbx(endpoint->second, kMessageId, nullptr, 0,
                                                       kept.data(), kept.size(), &how));
}

size_t NodeWire::unsent_bytes(uint64_t peer) const {
  const auto found = state_->unsent_bytes.find(peer);
  return found == state_->unsent_bytes.end() ? 0 : found->second;
}

void NodeWire::SendBlock(uint64_t peer, uint64_t block, BlockBuffer buffer, size_t bytes) {
  Event event;
  event.type = Event::Type::kSent;
  event.peer = peer;
  event.block = block;
  event.bytes = bytes;
  const std::byte* const data = buffer.bytes().data();
  event.buffer = std::move(buffer);
  State::Transfer* const transfer = state_->Start(std::move(event));
  for (size_t at = 0; at < bytes; at += kPartBytes) transfer->headers.push_back({block, at});
  ucp_request_param_t how = {};
  how.op_attr_mask =
      UCP_OP_ATTR_FIELD_CALLBACK | UCP_OP_ATTR_FIELD_USER_DATA | UCP_OP_ATTR_FIELD_FLAGS;
  how.flags = UCP_AM_SEND_FLAG_REPLY;
  how.cb.send = State::OnSent;
  how.user_data = transfer;
  const auto endpoint = state_->endpoints.find(peer);
  ++transfer->parts;  // Until all are on their way.
  if (endpoint == state_->endpoints.end()) return state_->EndPart(transfer, UCS_ERR_NOT_CONNECTED);
  for (const State::PartHeader& header : transfer->headers) {
    state_->Follow(transfer,
                   state_->ucx.ucp_am_send_nbx(endpoint->second, kPartId, &header, sizeof(header),
                                               data + header.offset,
                                               std::min(kPartBytes, bytes - header.offset), &how));
  }
  --transfer->parts;
  state_->EndIfDone(transfer);
}

void NodeWire::Expect(uint64_t peer, uint64_t block, BlockBuffer buffer, size_t bytes) {
  KV_CHECK_LE(bytes, buffer.bytes().size());
  Event event;
  event.type = Event::Type::kReceived;
  event.peer = peer;
  event.block = block;
  event.bytes = bytes;
  event.buffer = std::move(buffer);
  State::Transfer* const transfer = state_->Start(std::move(event));
  transfer->missing = bytes;
  KV_CHECK(state_->expected.emplace(std::pair(peer, block), transfer).second);
  if (!state_->endpoints.contains(peer)) state_->Refuse(transfer);
}

void NodeWire::Refuse(uint64_t peer, uint64_t block) {
  const auto found = state_->expected.find({peer, block});
  if (found != state_->expected.end()) state_->Refuse(found->second);
}

uint64_t NodeWire::moved() const { return state_->moved; }
void NodeWire::Close(uint64_t peer) { state_->CloseEndpoint(peer); }

void NodeWire::Poll(std::vector<Event>* events) {
  state_->Step();
  for (Event& event : std::exchange(state_->events, {})) events->push_back(std::move(event));
}

bool NodeWire::Rest() {
  return state_->idle && state_->events.empty() &&
         state_->ucx.ucp_worker_arm(state_->worker) == UCS_OK;
}

void NodeWire::End(std::vector<Event>* events) {
  if (state_->worker == nullptr) return;
  Poll(events);
  while (!state_->endpoints.empty()) state_->CloseEndpoint(state_->endpoints.begin()->first);
  const auto limit = std::chrono::steady_clock::now() + kEndLimit;
  while ((!state_->transfers.empty() || !state_->closing.empty()) &&
         std::chrono::steady_clock::now() < limit) {
    state_->Step();
  }
  state_->Destroy();
  // What UCX did not end by itself has ended now.
  while (!state_->transfers.empty()) {
    State::Transfer* const transfer = state_->transfers.begin()->first;
    transfer->parts = 1;
    state_->EndPart(transfer, UCS_ERR_CANCELED);
  }
  for (Event& event : std::exchange(state_->events, {})) events->push_back(std::move(event));
}

}  // namespace kvasir
