#include "cli/network_options.h"

#include "server/flags/option_values.h"

namespace kvasir {
namespace {

constexpr const char* kStoreGroup = "KV offloading and sharing";

std::string PlacementProblem(const std::string& text) {
  return PartitionerFromName(text).has_value() ? std::string()
                                               : "must be consistent, hash or range, is " + text;
}

std::string ReplicationProblem(const std::string& text) {
  return text == kPrimaryReplica || text == kMultiPrimary
             ? std::string()
             : fmt::format("must be {} or {}, is {}", kPrimaryReplica, kMultiPrimary, text);
}

std::string HostMemoryProblem(const std::string& text) {
  return text == "auto" || text == "off" ? std::string() : ParseProblem<ParseByteSize>(text);
}

void AddPasswordOptions(Options& options, StoreLoginFlags& flags, const char* group,
                        const char* description) {
  options.Add("--store-password-file", &flags.password_file, description)
      .Type("FILE")
      .NotEmpty()
      .Group(group);
  options
      .Add("--store-password", &flags.password_text,
           "Store password; it shows in the process list, so prefer a file")
      .Type("TEXT")
      .NotEmpty()
      .Group(group);
}

void AddEtcdTls(Options& options, EtcdFlags& flags, const char* group) {
  options
      .Add("--etcd-ca", &flags.ca_file,
           "CA certificate that verifies etcd (default: those of the system)")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
  options.Add("--etcd-cert", &flags.certificate_file, "Client certificate for etcd")
      .Type("FILE")
      .Group(group);
  options.Add("--etcd-key", &flags.key_file, "Private key of --etcd-cert")
      .Type("FILE")
      .Group(group);
}

void AddOwnCertificate(Options& options, StoreLoginFlags& flags, const char* group) {
  options.Add("--tls-cert", &flags.certificate_file, "Accept only TLS, with this certificate")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
  options.Add("--tls-key", &flags.key_file, "Private key of --tls-cert")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
}

void AddStoreKey(Options& options, StoreFlags& flags, const char* group) {
  options
      .Add("--store-key", &flags.key_file,
           "Encrypt offloaded KV with the key in this file (openssl rand -hex 32)")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
}

}  // namespace

void AddHttpOptions(Options& options, HttpFlags& flags, const char* group) {
  OptionHandle origin = options
                            .Add("--cors-origin", &flags.cors_origin,
                                 "Allowed CORS origins: a comma-separated list, *, or none")
                            .Type("ORIGIN")
                            .ShowDefault();
  OptionHandle memory =
      options
          .Add("--request-memory", &flags.request_memory,
               "Memory for the requests and replies of all clients; further ones get 429 (default: "
               "8 times the largest body, at least 256M; 512M for a router or a vision model)")
          .Type("SIZE")
          .Check(ParseProblem<ParseByteSize>);
  OptionHandle keepalive =
      options
          .Add("--reply-keepalive", &flags.reply_keepalive,
               "Keep an unstreamed reply alive with spaces after this time, or off")
          .Type("SECONDS")
          .Check(ParseProblem<ParseReplyKeepalive>)
          .ShowDefault();
  if (*group == '\0') return;
  keepalive.Group(group);
  origin.Group(group);
  memory.Group(group);
}

void AddEtcdOptions(Options& options, EtcdFlags& flags, const char* group) {
  options
      .Add("--etcd", &flags.url,
           "The etcd that knows the members of the cluster: "
           "etcd://[USER:PASSWORD@]HOST[:PORT][,HOST...], "
           "or etcds:// for TLS")
      .Type("URL")
      .Group(group);
  AddEtcdTls(options, flags, group);
}

void AddNodeEtcdOptions(Options& options, EtcdFlags& flags, const char* group) {
  AddEtcdOptions(options, flags, group);
  options
      .Add("--advertise", &flags.advertise,
           "Name or address by which other machines reach this one (default: that of --listen)")
      .Type("HOST")
      .Group(group);
  options
      .Add("--control-port", &flags.control_port,
           "Port for `kvasir cluster`, on the same host (default: any free one)")
      .Type("N")
      .Range(0, 65535)
      .Group(group);
}

void AddClientLogin(Options& options, StoreLoginFlags& flags, const char* group) {
  AddPasswordOptions(
      options, flags, group,
      "File with the password of the stages, and of the stores whose address has none");
  options.AddFlag("--store-tls", &flags.uses_tls, "Reach all stores and stages with TLS")
      .Group(group);
  options
      .Add("--store-ca", &flags.ca_file,
           "As --store-tls, and trust only this CA (default: those of the system)")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
  options
      .Add("--store-client-cert", &flags.client_certificate_file,
           "As --store-tls, and present this client certificate to Redis or Valkey")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
  options.Add("--store-client-key", &flags.client_key_file, "Private key of --store-client-cert")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
}

void AddNodeLogin(Options& options, StoreLoginFlags& flags, const char* group) {
  AddPasswordOptions(
      options, flags, group,
      "File with the password that clients must give; during a change it has two lines");
  AddOwnCertificate(options, flags, group);
  options
      .Add("--store-ca", &flags.peer_ca_file,
           "CA of the other nodes' certificates (default: trust those in --tls-cert)")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
}

void AddStageLogin(Options& options, StoreLoginFlags& flags, const char* group) {
  AddPasswordOptions(options, flags, group,
                     "File with the password that the server must give; required beyond loopback");
  AddOwnCertificate(options, flags, group);
}

void AddGatewayAccess(Options& options, StoreLoginFlags& door, StoreFlags& nodes) {
  AddOwnCertificate(options, door, "Access");
  AddClientLogin(options, nodes.login, "Access");
  AddStoreKey(options, nodes, "Access");
  AddEtcdTls(options, nodes.etcd, "Access");
}

void AddRdma(Options& options, StoreLoginFlags& flags, const char* group) {
  options
      .Add("--rdma", &flags.rdma_device,
           "Move blocks between servers and storage nodes over this RDMA device, such as mlx5_0:1")
      .Type("DEVICE")
      .Group(group);
}

void AddDiskOptions(Options& options, StoreFlags& flags) {
  options
      .Add("--kv-disk", &flags.disk,
           "Save KV on the disk, for use after a restart: auto (in ~/.cache/kvasir/kv, at most a "
           "quarter of the free space), off, or a directory; SIZE sets the largest size")
      .Type("auto[,SIZE]|off|DIR[,SIZE]")
      .ShowDefault()
      .Group(kStoreGroup);
  AddStoreKey(options, flags, kStoreGroup);
  options
      .Add("--store-wait-ms", &flags.wait_ms,
           "Wait for saved KV up to this much longer than computing it would take")
      .Type("N")
      .Range(0, 60'000)
      .ShowDefault()
      .Group(kStoreGroup);
}

void AddStoreOptions(Options& options, StoreFlags& flags) {
  const char* group = kStoreGroup;
  AddDiskOptions(options, flags);
  options
      .Add("--disk-writes-per-day", &flags.disk_writes_per_day,
           "Write at most N times the size of --kv-disk a day; 0: no limit")
      .Type("N")
      .Range(0, 10'000)
      .ShowDefault()
      .Group(group);
  options
      .Add("--kv-host-memory", &flags.host_memory,
           "With a GPU: offload KV to this much host memory: auto (a quarter of what is free), "
           "off, or a size")
      .Type("auto|off|SIZE")
      .Check(HostMemoryProblem)
      .ShowDefault()
      .Group(group);
  options
      .Add(
          "--kv-remote", &flags.remote,
          "Share KV with other servers through storage nodes (kvasir store): node://HOST:PORT, or "
          "etcd://HOST for those of a cluster; or through Redis or Valkey: redis://HOST or "
          "redis-cluster://HOST. Several addresses share the load, as do all stores behind "
          "dns+node://NAME:PORT or dnssrv+node://NAME. Or keep KV in a bucket: s3://BUCKET/PREFIX, "
          "with the usual AWS_* variables")
      .Type("URL[,URL...]")
      .Group(group);
  options
      .AddFlag("--kv-remote-read-only", &flags.remote_read_only,
               "Load KV from the bucket of --kv-remote, and never write to it")
      .Group(group);
  options
      .Add("--responses", &flags.responses,
           "Keep stored responses in this directory, or share them through PostgreSQL "
           "(postgresql://USER@HOST/DATABASE). A size after a comma sets their quota")
      .Type("DIR|URL[,SIZE]")
      .NotEmpty()
      .Group(group);
  options
      .Add("--placement", &flags.placement,
           "Sharding of blocks over several stores: consistent (default), hash or range")
      .Type("NAME")
      .Check(PlacementProblem)
      .Group(group);
  options
      .Add("--copies", &flags.copies,
           "Replication factor: how many stores get each block (default: 1)")
      .Type("N")
      .Range(1, 16)
      .Group(group);
  options
      .Add("--replication", &flags.replication,
           "With several replicas: primary-replica writes to a fixed store first, multi-primary to "
           "the least busy one")
      .Type("NAME")
      .Check(ReplicationProblem)
      .ShowDefault()
      .Group(group);
  AddClientLogin(options, flags.login, group);
  AddRdma(options, flags.login, group);
  AddEtcdTls(options, flags.etcd, group);
}

OptionHandle AddOpenFlag(Options& options, bool* is_open) {
  return options.AddFlag("--open", is_open,
                         "Allow listening beyond loopback without a key or password");
}

OptionHandle AddMetricsPort(Options& options, MetricsPort& flags) {
  return options
      .Add("--metrics-port", &flags.port,
           "Serve GET /metrics (Prometheus) on this port of the same host, without a key")
      .Type("N")
      .Range(1, 65535);
}

}  // namespace kvasir
