# A simulation has one thread.
kvasir_module(sim DEPS base kv model text gguf store engine route LIBS absl::time
  WITHOUT tsan)
