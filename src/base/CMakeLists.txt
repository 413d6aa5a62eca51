# Much of this module is templates, which only the tests instantiate.
kvasir_module(base SANITIZE_TESTS LIBS absl::strings Threads::Threads ${NUMA_LIBRARY})
set_source_files_properties(start_thread.cc PROPERTIES COMPILE_OPTIONS -fexceptions SKIP_PRECOMPILE_HEADERS ON)
target_link_libraries(kvasir_base PUBLIC absl::status absl::statusor fmt::fmt)
