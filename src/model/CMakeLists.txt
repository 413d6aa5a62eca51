# The only threads are those of WorkerTeam, which src/base tests. The cases that are left out are long.
kvasir_module(model DEPS base kernels gpu gguf kv LIBS OpenSSL::Crypto
  WITHOUT tsan RELEASE_ONLY AttentionPlanProperty.* ReferenceForward.AgreesWithOneTokenAtATime)
