kvasir_module(stages ONE_UNIT DEPS base io kernels gpu gguf text image kv store cluster model request engine
  LIBS PkgConfig::XXHASH)
kvasir_optimize(kvasir_stages "-Og;-Wno-maybe-uninitialized")  # The arithmetic is the model's.
