# The tests have one thread.
kvasir_module(protocol ONE_UNIT DEPS base io text image kv request WITHOUT tsan)
kvasir_separate_unit(openai messages responses ollama)
kvasir_optimize(kvasir_protocol -O1)
