kvasir_module(server ONE_UNIT DEPS base io http kernels gpu gguf text kv store bucket gateway cluster model hub catalog engine stages wire protocol library door api route)
target_compile_definitions(kvasir_server PRIVATE KVASIR_VERSION="${PROJECT_VERSION}")
kvasir_optimize(kvasir_server "-Og;-Wno-maybe-uninitialized")
