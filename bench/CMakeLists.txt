# The benchmarks in C++. See docs/dev/BENCH_METHODS.md for their commands.
foreach(name engine_bench schema_bench)
  add_executable(${name} ${name}.cc)
  target_link_libraries(${name} PRIVATE kvasir_engine)
  kvasir_use_headers(${name} product)
endforeach()
add_subdirectory(cores)
