kvasir_module(wire DEPS base io http kv)
