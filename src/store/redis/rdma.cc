#include "store/redis/rdma.h"

#include <dlfcn.h>
#include <ucp/api/ucp.h>
#include <ucs/config/global_opts.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <cstdlib>
#include <cstring>
#include <deque>
#include <fstream>
#include <utility>
#include <vector>

#include "base/start_thread.h"
#include "base/strings.h"

namespace kvasir {

// clang-format off
#define KV_UCX_FUNCTIONS(each)                                                                  \
  each(ucp_config_read) each(ucp_config_modify) each(ucp_config_release) each(ucp_init_version) \
  each(ucp_cleanup) each(ucp_worker_create) each(ucp_worker_destroy) each(ucp_worker_progress)  \
  each(ucp_worker_get_efd) each(ucp_worker_arm) each(ucp_worker_get_address)                    \
  each(ucp_worker_release_address) each(ucp_ep_create) each(ucp_ep_close_nbx)                   \
  each(ucp_stream_send_nbx) each(ucp_stream_recv_data_nb) each(ucp_stream_data_release)         \
  each(ucp_request_check_status) each(ucp_request_free) each(ucs_status_string)                 \
  each(ucs_global_opts_set_value)
// clang-format on

// The functions of UCX, under their own names.
struct Ucx {
#define KV_UCX_DECLARE(name) decltype(&::name) name = nullptr;
  KV_UCX_FUNCTIONS(KV_UCX_DECLARE)
#undef KV_UCX_DECLARE
};

namespace {

constexpr const char* kUcxFile = "libucp.so.0";
constexpr std::chrono::milliseconds kUcxCloseLimit{200};
// Rounds of UCX's work in one call, so that one busy peer does not hold up the others.
constexpr int kUcxRoundsAtOnce = 64;

void AddToUcxList(std::string_view item, std::string* list) {
  *list += fmt::format("{}{}", list->empty() ? "" : ",", item);
}

bool IsRdmaTransport(std::string_view name) {
  if (name.starts_with('\\')) name.remove_prefix(1);  // UCX's mark for a name that is no alias.
  const std::string_view family = name.substr(0, name.find_first_of("_:"));
  return family == "rc" || family == "ud" || family == "dc" || family == "ib";
}

// Loads the library, which then stays.
StatusOr<Ucx> LoadUcx() {
  // Otherwise UCX intercepts mmap, madvise and others in the whole process, to notice when memory
  // that it has registered is freed.
  setenv("UCX_MEM_EVENTS", "no", /*overwrite=*/0);
  // With the default of 4096, each stream would lock 50 MB for receiving.
  setenv("UCX_IB_RX_QUEUE_LEN", "512", /*overwrite=*/0);
  // UCX connects with datagrams. With this check, it drops all that soft-RoCE delivers over IPv4.
  setenv("UCX_UD_VERBS_ETH_DGID_CHECK", "n", /*overwrite=*/0);
  // It sets handlers for SIGSEGV, SIGHUP and others when it is loaded.
  std::array<struct sigaction, 32> actions{};
  for (int i = 1; i < 32; ++i) sigaction(i, nullptr, &actions[static_cast<size_t>(i)]);
  void* const library = dlopen(kUcxFile, RTLD_NOW | RTLD_LOCAL);
  for (int i = 1; i < 32; ++i) sigaction(i, &actions[static_cast<size_t>(i)], nullptr);
  if (library == nullptr) {
    return NotFound("RDMA needs the UCX library: {}; install the package libucx0", dlerror());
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

// UCX starts a thread, which must not take the signals that others wait for.
template <typename Call>
ucs_status_t WithoutSignals(const Call& call) {
  const NoSignals no_signals;
  return call();
}

}  // namespace

RdmaSettings ChooseRdma(std::string_view option, std::string_view ucx_tls,
                        std::string_view ucx_net_devices) {
  RdmaSettings settings;
  // "^a,b" is all transports but these.
  const std::vector<std::string_view> excluded =
      SplitWords(ucx_tls.starts_with('^') ? ucx_tls.substr(1) : "", ",");
  if (!excluded.empty()) {
    ucx_tls = std::any_of(excluded.begin(), excluded.end(), IsRdmaTransport) ? "" : "rc";
  }
  for (std::string_view name : SplitWords(ucx_tls, ",")) {
    if (name == "all") name = "rc";
    AddToUcxList(name, IsRdmaTransport(name) ? &settings.transports : &settings.ignored);
  }
  // UCX calls the ports of RDMA devices NAME:PORT, and Ethernet devices NAME.
  for (const std::string_view name : SplitWords(ucx_net_devices, ",")) {
    if (name == "all") continue;
    const bool has_port = name.find(':') != std::string_view::npos;
    AddToUcxList(name, has_port ? &settings.devices : &settings.ignored);
  }
  if (!option.empty()) {
    settings.devices.clear();
    for (const std::string_view name : SplitWords(option, ",")) {
      const bool has_port = name.find(':') != std::string_view::npos;
      AddToUcxList(fmt::format("{}{}", name, has_port ? "" : ":1"), &settings.devices);
    }
  }
  const bool only_devices = !settings.devices.empty() && ucx_tls.empty() && excluded.empty();
  if (settings.transports.empty() && (!option.empty() || only_devices)) settings.transports = "rc";
  if (settings.devices.empty()) {
    // A list of Ethernet devices leaves none for RDMA.
    if (!ucx_net_devices.empty() && ucx_net_devices != "all") settings.transports.clear();
    settings.devices = "all";
  }
  return settings;
}

Status CheckRdmaDevices(std::string_view devices) {
  for (const std::string_view device : SplitWords(devices, ",")) {
    if (device == "all") continue;
    const size_t colon = device.find(':');
    std::ifstream file(fmt::format("/sys/class/infiniband/{}/ports/{}/state",
                                   device.substr(0, colon), device.substr(colon + 1)));
    std::string state;
    if (!std::getline(file, state)) {
      return InvalidArgument("this machine has no RDMA device {}; `rdma link` lists them", device);
    }
    if (state.find("ACTIVE") == std::string::npos) {
      return InvalidArgument("the RDMA device {} is not active (state {})", device, state);
    }
  }
  return OkStatus();
}

struct Rdma::State {
  Ucx ucx;
  ucp_context_h context = nullptr;
  std::string devices;
};

Rdma::Rdma() : state_(std::make_unique<State>()) {}

Rdma::~Rdma() {
  if (state_->context != nullptr) state_->ucx.ucp_cleanup(state_->context);
}

const std::string& Rdma::devices() const { return state_->devices; }

StatusOr<std::shared_ptr<Rdma>> Rdma::Open(const RdmaSettings& settings) {
  static const StatusOr<Ucx> ucx = LoadUcx();
  if (!ucx.ok()) return ucx.status();
  std::shared_ptr<Rdma> rdma(new Rdma);
  rdma->state_->ucx = *ucx;
  rdma->state_->devices = settings.devices;
  ucp_config_t* config = nullptr;
  if (ucx->ucp_config_read(nullptr, nullptr, &config) != UCS_OK) {
    return InvalidArgument("UCX cannot read its settings; check the variables UCX_*");
  }
  ucs_status_t status = ucx->ucp_config_modify(config, "TLS", settings.transports.c_str());
  if (status == UCS_OK) {
    status = ucx->ucp_config_modify(config, "NET_DEVICES", settings.devices.c_str());
  }
  // The connection beside the stream shows whether the peer lives.
  ucx->ucp_config_modify(config, "KEEPALIVE_INTERVAL", "inf");
  // Sending without a copy would register and release the memory of each block.
  if (std::getenv("UCX_ZCOPY_THRESH") == nullptr) {
    ucx->ucp_config_modify(config, "ZCOPY_THRESH", "inf");
  }
  ucp_params_t params = {};
  params.field_mask = UCP_PARAM_FIELD_FEATURES | UCP_PARAM_FIELD_MT_WORKERS_SHARED;
  params.features = UCP_FEATURE_STREAM | UCP_FEATURE_WAKEUP;
  params.mt_workers_shared = 1;
  if (status == UCS_OK) {
    status = WithoutSignals([&] {
      return ucx->ucp_init_version(UCP_API_MAJOR, UCP_API_MINOR, &params, config,
                                   &rdma->state_->context);
    });
  }
  ucx->ucp_config_release(config);
  if (status != UCS_OK) {
    return InvalidArgument("UCX cannot use {} on {}: {}; UCX_LOG_LEVEL=info shows more",
                           settings.transports, settings.devices, ucx->ucs_status_string(status));
  }
  KV_RETURN_IF_ERROR(RdmaStream::Create(rdma, 0).status());
  return rdma;
}

struct RdmaStream::State {
  struct Sending {
    void* request = nullptr;
    size_t bytes = 0;
    std::shared_ptr<const void> owner;
  };
  // Memory of UCX with bytes that have arrived.
  struct Piece {
    std::byte* start = nullptr;
    size_t bytes = 0;
    size_t taken = 0;
  };

  std::shared_ptr<Rdma> rdma;
  const Ucx* ucx = nullptr;
  ucp_worker_h worker = nullptr;
  ucp_ep_h endpoint = nullptr;
  int descriptor = -1;
  std::string address;
  ucs_status_t failure = UCS_OK;
  bool idle = false;  // UCX had nothing to do in its last round.
  std::deque<Sending> sending;
  size_t unsent_bytes = 0;
  std::deque<Piece> arrived;
  size_t unread_bytes = 0;
  size_t max_unread_bytes = 0;
};

RdmaStream::RdmaStream() : state_(std::make_unique<State>()) {}

StatusOr<std::unique_ptr<RdmaStream>> RdmaStream::Create(std::shared_ptr<Rdma> rdma,
                                                         size_t max_unread_bytes) {
  std::unique_ptr<RdmaStream> stream(new RdmaStream);
  State& state = *stream->state_;
  state.rdma = std::move(rdma);
  state.ucx = &state.rdma->state_->ucx;
  state.max_unread_bytes = max_unread_bytes;
  ucp_worker_params_t params = {};
  params.field_mask = UCP_WORKER_PARAM_FIELD_THREAD_MODE;
  params.thread_mode = UCS_THREAD_MODE_SERIALIZED;  // Another thread may destroy the stream.
  ucs_status_t status = WithoutSignals([&] {
    return state.ucx->ucp_worker_create(state.rdma->state_->context, &params, &state.worker);
  });
  if (status == UCS_OK) status = state.ucx->ucp_worker_get_efd(state.worker, &state.descriptor);
  ucp_address_t* address = nullptr;
  size_t bytes = 0;
  if (status == UCS_OK) status = state.ucx->ucp_worker_get_address(state.worker, &address, &bytes);
  if (status != UCS_OK) {
    return Internal("UCX cannot open {}: {}; check the limit of locked memory (ulimit -l)",
                    state.rdma->devices(), state.ucx->ucs_status_string(status));
  }
  state.address.assign(reinterpret_cast<const char*>(address), bytes);
  state.ucx->ucp_worker_release_address(state.worker, address);
  return stream;
}

RdmaStream::~RdmaStream() {
  State& state = *state_;
  if (state.endpoint != nullptr) {
    Receive(nullptr, state.unread_bytes);
    for (const State::Sending& each : state.sending) state.ucx->ucp_request_free(each.request);
    ucp_request_param_t how = {};
    how.op_attr_mask = UCP_OP_ATTR_FIELD_FLAGS;
    how.flags = UCP_EP_CLOSE_FLAG_FORCE;
    void* const closing = state.ucx->ucp_ep_close_nbx(state.endpoint, &how);
    if (UCS_PTR_IS_PTR(closing)) {
      const auto limit = std::chrono::steady_clock::now() + kUcxCloseLimit;
      while (state.ucx->ucp_request_check_status(closing) == UCS_INPROGRESS &&
             std::chrono::steady_clock::now() < limit) {
        state.ucx->ucp_worker_progress(state.worker);
      }
      state.ucx->ucp_request_free(closing);
    }
  }
  // The owners of unsent bytes are released after this, when UCX cannot read them any more.
  if (state.worker != nullptr) state.ucx->ucp_worker_destroy(state.worker);
}

const std::string& RdmaStream::address() const { return state_->address; }
size_t RdmaStream::unsent_bytes() const { return state_->unsent_bytes; }

Status RdmaStream::Connect(const std::string& peer_address) {
  ucp_ep_params_t params = {};
  params.field_mask = UCP_EP_PARAM_FIELD_REMOTE_ADDRESS | UCP_EP_PARAM_FIELD_ERR_HANDLING_MODE |
                      UCP_EP_PARAM_FIELD_ERR_HANDLER;
  params.address = reinterpret_cast<const ucp_address_t*>(peer_address.data());
  params.err_mode = UCP_ERR_HANDLING_MODE_PEER;  // Else a dead peer ends this process.
  params.err_handler.cb = [](void* state, ucp_ep_h /*endpoint*/, ucs_status_t status) {
    static_cast<State*>(state)->failure = status;
  };
  params.err_handler.arg = state_.get();
  const ucs_status_t status =
      state_->ucx->ucp_ep_create(state_->worker, &params, &state_->endpoint);
  if (status == UCS_OK) return OkStatus();
  return Internal("RDMA: {}", state_->ucx->ucs_status_string(status));
}

void RdmaStream::Send(std::span<const std::byte> bytes, std::shared_ptr<const void> owner) {
  State& state = *state_;
  if (state.failure != UCS_OK) return;
  const ucp_request_param_t how = {};
  void* const request =
      state.ucx->ucp_stream_send_nbx(state.endpoint, bytes.data(), bytes.size(), &how);
  state.idle = false;
  if (UCS_PTR_IS_ERR(request)) state.failure = UCS_PTR_STATUS(request);
  if (!UCS_PTR_IS_PTR(request)) return;
  state.sending.push_back({request, bytes.size(), std::move(owner)});
  state.unsent_bytes += bytes.size();
}

size_t RdmaStream::Receive(void* to, size_t bytes) {
  State& state = *state_;
  size_t received = 0;
  while (received < bytes && !state.arrived.empty()) {
    State::Piece& piece = state.arrived.front();
    const size_t count = std::min(bytes - received, piece.bytes - piece.taken);
    if (to != nullptr) {
      std::memcpy(static_cast<std::byte*>(to) + received, piece.start + piece.taken, count);
    }
    received += count;
    piece.taken += count;
    if (piece.taken < piece.bytes) break;
    state.ucx->ucp_stream_data_release(state.endpoint, piece.start);
    state.arrived.pop_front();
  }
  state.unread_bytes -= received;
  return received;
}

Status RdmaStream::Work() {
  State& state = *state_;
  state.idle = false;
  for (int i = 0; i < kUcxRoundsAtOnce && !state.idle; ++i) {
    state.idle = state.ucx->ucp_worker_progress(state.worker) == 0;
  }
  while (!state.sending.empty()) {
    const State::Sending& first = state.sending.front();
    const ucs_status_t status = state.ucx->ucp_request_check_status(first.request);
    if (status == UCS_INPROGRESS) break;
    if (status != UCS_OK) state.failure = status;
    state.ucx->ucp_request_free(first.request);
    state.unsent_bytes -= first.bytes;
    state.sending.pop_front();
  }
  while (state.failure == UCS_OK) {
    size_t bytes = 0;
    void* const start = state.ucx->ucp_stream_recv_data_nb(state.endpoint, &bytes);
    if (UCS_PTR_IS_ERR(start)) state.failure = UCS_PTR_STATUS(start);
    if (!UCS_PTR_IS_PTR(start)) break;
    state.arrived.push_back({static_cast<std::byte*>(start), bytes});
    state.unread_bytes += bytes;
    state.idle = false;  // The owner has yet to look at these bytes.
    if (state.unread_bytes > state.max_unread_bytes) state.failure = UCS_ERR_EXCEEDS_LIMIT;
  }
  if (state.failure == UCS_OK) return OkStatus();
  return Internal("RDMA: {}", state.ucx->ucs_status_string(state.failure));
}

std::optional<int> RdmaStream::PrepareToWait() {
  if (!state_->idle || state_->ucx->ucp_worker_arm(state_->worker) != UCS_OK) return std::nullopt;
  return state_->descriptor;
}

}  // namespace kvasir
