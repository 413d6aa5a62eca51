# The benchmarks in C++. See docs/dev/BENCH_METHODS.md for their commands.
foreach(source engine/engine_bench.cc schema_bench.cc)
  cmake_path(GET source STEM name)
  add_executable(${name} ${source})
  target_link_libraries(${name} PRIVATE kvasir_engine)
  kvasir_use_headers(${name} product)
endforeach()
add_subdirectory(cores)
