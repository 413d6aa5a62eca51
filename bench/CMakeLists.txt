# The benchmarks in C++. See docs/dev/BENCH_METHODS.md for their commands.
add_executable(schema_bench schema_bench.cc)
target_link_libraries(schema_bench PRIVATE kvasir_engine)
kvasir_use_headers(schema_bench product)
add_subdirectory(cores)
