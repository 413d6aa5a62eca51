# Much of this module is templates, which only the tests instantiate.
kvasir_module(base SANITIZE_TESTS LIBS Threads::Threads ${NUMA_LIBRARY})
target_link_libraries(kvasir_base PUBLIC absl::status absl::statusor fmt::fmt)
