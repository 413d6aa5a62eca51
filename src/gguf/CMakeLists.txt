kvasir_module(gguf PLAIN_IN_TSAN DEPS base kernels)
