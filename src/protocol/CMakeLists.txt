# The tests have one thread.
kvasir_module(protocol ONE_UNIT DEPS base io text image kv request LIBS absl::time WITHOUT tsan)
kvasir_separate_unit(openai messages responses ollama)
kvasir_optimize(kvasir_protocol -O1)
if(fmt_VERSION VERSION_GREATER_EQUAL 12)
  target_compile_options(kvasir_protocol PRIVATE -Wno-array-bounds)  # A false alarm of g++ 16 inside fmt.
endif()
