# It has no threads.
kvasir_module(catalog ONE_UNIT WITHOUT tsan DEPS base io gguf text kv model hub)
kvasir_optimize(kvasir_catalog "-Og;-Wno-maybe-uninitialized")
