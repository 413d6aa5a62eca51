kvasir_module(gateway DEPS base io kv store WITHOUT asan tsan)
