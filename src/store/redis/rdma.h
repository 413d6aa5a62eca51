// Rdma and RdmaStream: an ordered stream of bytes between two processes, over RDMA, through the
// library UCX. An Rdma is the process's UCX context, from which its streams are created.
//
// No port is opened. Each side creates a stream, and gives its address to the other over an
// existing, authenticated connection. Only two-sided sends and receives are used. So the peer gets
// no key to this process's memory, and a late transfer cannot write into memory that has been
// reused. Each stream has a UCX worker of its own, so destroying it ends all its transfers and no
// others.
//
// UCX is loaded by the first Rdma::Open, because loading it would cost every command several
// milliseconds. The signal handlers that it installs are removed.
#ifndef KVASIR_STORE_REDIS_RDMA_H_
#define KVASIR_STORE_REDIS_RDMA_H_

#include <cstddef>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "base/status.h"

namespace kvasir {

struct RdmaSettings {
  std::string transports;  // In the syntax of the variable UCX_TLS. Empty: RDMA is not wanted.
  // In the syntax of UCX_NET_DEVICES. ChooseRdma gives "all" if none is named.
  std::string devices;
  std::string ignored;  // The entries of those variables that are not for RDMA, for a warning.
};

// Combines `option`, the list of devices from --rdma, with the values of UCX_TLS and
// UCX_NET_DEVICES. Each may be empty, and `option` replaces the variable's devices. The result has
// only transports of RDMA, so UCX opens no TCP port.
RdmaSettings ChooseRdma(std::string_view option, std::string_view ucx_tls,
                        std::string_view ucx_net_devices);

// Fails if one of the devices is not in this machine, or its port is not active. `devices` is as in
// RdmaSettings, and "all" always passes.
Status CheckRdmaDevices(std::string_view devices);

// Thread: any, but Open sets environment variables, so no other thread may read those meanwhile.
class Rdma {
 public:
  // Fails if no stream can be created with these settings.
  static StatusOr<std::shared_ptr<Rdma>> Open(const RdmaSettings& settings);
  ~Rdma();

  const std::string& devices() const;

 private:
  friend class RdmaStream;
  struct State;
  Rdma();

  const std::unique_ptr<State> state_;
};

// Thread: one.
class RdmaStream {
 public:
  // The stream fails if the peer sends more than `max_unread_bytes` ahead of Receive.
  static StatusOr<std::unique_ptr<RdmaStream>> Create(std::shared_ptr<Rdma> rdma,
                                                      size_t max_unread_bytes);
  ~RdmaStream();

  // The opaque bytes that the peer passes to its Connect.
  const std::string& address() const;
  // Both sides call this once, before the methods below. UCX trusts the bytes of `peer_address`.
  Status Connect(const std::string& peer_address);

  // Queues bytes, which later calls of Work send. `owner` keeps them alive, and is released when
  // they are sent. A failure shows in the next Work.
  void Send(std::span<const std::byte> bytes, std::shared_ptr<const void> owner);
  size_t unsent_bytes() const;
  // Takes at most `bytes` of those that Work has received, and returns their number, which may be
  // 0. If `to` is null, they are thrown away.
  size_t Receive(void* to, size_t bytes);

  // Does what can be done without waiting. After an error the stream is of no use.
  Status Work();
  // Call it before waiting. Returns the descriptor that becomes readable when Work has something to
  // do again; nullopt if it has now.
  std::optional<int> PrepareToWait();

 private:
  struct State;
  RdmaStream();

  const std::unique_ptr<State> state_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REDIS_RDMA_H_
