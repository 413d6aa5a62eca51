# The only threads are those of WorkerTeam.
kvasir_module(hub DEPS base io kernels gguf text model LIBS PkgConfig::XXHASH)
kvasir_optimize_folders(-Og families)
