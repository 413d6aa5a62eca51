// The options for HTTP, etcd and stores that commands share. `group` is their heading in the help.
#ifndef KVASIR_APP_CLI_NETWORK_OPTIONS_H_
#define KVASIR_APP_CLI_NETWORK_OPTIONS_H_

#include "cli/options.h"
#include "server/flags/http_flags.h"
#include "server/flags/metrics_port.h"
#include "server/store_flags.h"

namespace kvasir {

void AddHttpOptions(Options& options, HttpFlags& flags, const char* group);
void AddEtcdOptions(Options& options, EtcdFlags& flags, const char* group);
void AddNodeEtcdOptions(Options& options, EtcdFlags& flags, const char* group);
void AddClientLogin(Options& options, StoreLoginFlags& flags, const char* group);
void AddNodeLogin(Options& options, StoreLoginFlags& flags, const char* group);
void AddStageLogin(Options& options, StoreLoginFlags& flags, const char* group);
void AddGatewayAccess(Options& options, StoreLoginFlags& door, StoreFlags& nodes);
void AddRdma(Options& options, StoreLoginFlags& flags, const char* group);
// For commands that use no other store.
void AddDiskOptions(Options& options, StoreFlags& flags);
void AddStoreOptions(Options& options, StoreFlags& flags);

OptionHandle AddMetricsPort(Options& options, MetricsPort& flags);
OptionHandle AddOpenFlag(Options& options, bool* is_open);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_NETWORK_OPTIONS_H_
