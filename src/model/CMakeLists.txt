# The cases that are left out are long.
kvasir_module(model ONE_UNIT PLAIN_IN_TSAN DEPS base kernels gpu gguf image kv LIBS OpenSSL::Crypto
  RELEASE_ONLY AttentionPlanProperty.* ReferenceForward.AgreesWithOneTokenAtATime *.BitsDependOnNeither*)
kvasir_cold_unit(config/*)
kvasir_separate_unit(vision encoder reference gpu draft)

add_library(kvasir_fake_runner STATIC EXCLUDE_FROM_ALL testing/fake_runner.cc)
target_link_libraries(kvasir_fake_runner PUBLIC kvasir_model)
kvasir_use_headers(kvasir_fake_runner product)
# Most of the engine's tests spend their time here, so the builds with sanitizers optimize it too.
set_source_files_properties(testing/fake_runner.cc PROPERTIES COMPILE_OPTIONS -O2 SKIP_PRECOMPILE_HEADERS ON)
