# The property tests are long, and have one thread.
kvasir_module(engine DEPS base kernels gpu gguf text kv store model
  RELEASE_ONLY *SchedulerProperty.*)
