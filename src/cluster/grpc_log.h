// Switches gRPC's own log off. Errors are returned, and gRPC would also print them, again and again.
#ifndef KVASIR_CLUSTER_GRPC_LOG_H_
#define KVASIR_CLUSTER_GRPC_LOG_H_

namespace kvasir {

void SilenceGrpcLog();

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_GRPC_LOG_H_
