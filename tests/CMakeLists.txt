# Tests that need more than one module's own folder. kvasir_test(NAME SOURCES ... LIBS ...) adds a test
# program; each one costs some seconds to build, so put new files into golden_test if you can.

add_library(kvasir_golden_model STATIC golden/golden_model.cc golden/tiny_variants.cc)
target_link_libraries(kvasir_golden_model PUBLIC kvasir_flags kvasir_model kvasir_gguf kvasir_kv kvasir_io)
target_link_libraries(kvasir_golden_model PRIVATE GTest::gtest GTest::gmock)
kvasir_optimize(kvasir_golden_model -O1)
kvasir_use_headers(kvasir_golden_model test)
target_include_directories(kvasir_golden_model PUBLIC ${CMAKE_SOURCE_DIR})
target_compile_definitions(kvasir_golden_model PRIVATE KVASIR_GOLDEN_DIR="tests/golden")
kvasir_compile_folders(kvasir_golden_model)

# Models, tokenizers and answers against oracles, on the real models and on small random ones. Under a
# sanitizer they would take hours.
file(GLOB golden_tests CONFIGURE_DEPENDS golden/*_test.cc)
set(gate_tests ${golden_tests})
set(gates "(_gate|reference_golden|same_answers_golden)_test.cc$")
list(FILTER gate_tests INCLUDE REGEX ${gates})
list(FILTER golden_tests EXCLUDE REGEX "${gates}|allocation_test.cc$")
kvasir_test(golden_test SOURCES ${golden_tests} LIBS kvasir_golden_model kvasir_engine
  MODELS SHARDS 2 WITHOUT asan tsan)
kvasir_compile_folders(golden_test)

# The gates compute each model in many ways, and compare the results. They take minutes.
kvasir_test(gate_test SOURCES ${gate_tests} LIBS kvasir_golden_model kvasir_engine
  MODELS SHARDS 5 WITHOUT asan tsan)
kvasir_compile_folders(gate_test)

# A program of its own, since it replaces operator new.
kvasir_test(allocation_test SOURCES golden/allocation_test.cc LIBS kvasir_golden_model
  MODELS WITHOUT asan tsan)

# Storage nodes and servers under random faults. A program of its own, since it replaces clocks, threads and
# the calls that change files.
file(GLOB simulation_sources CONFIGURE_DEPENDS simulation/*.cc)
kvasir_test(simulation_test SOURCES ${simulation_sources} LIBS kvasir_cluster kvasir_gateway WITHOUT asan tsan)
foreach(symbol _ZNSt6chrono3_V212steady_clock3nowEv _ZNSt6chrono3_V212system_clock3nowEv
    _ZNSt6thread15_M_start_threadESt10unique_ptrINS_6_StateESt14default_deleteIS1_EEPFvvE _ZNSt6thread4joinEv
    _ZNSt18condition_variable4waitERSt11unique_lockISt5mutexE pthread_cond_clockwait
    _ZNSt18condition_variable10notify_oneEv _ZNSt18condition_variable10notify_allEv
    open write pwrite mkdir rename unlink fallocate setpriority)
  target_link_options(simulation_test PRIVATE LINKER:--wrap=${symbol})
endforeach()
target_include_directories(simulation_test PRIVATE ${CMAKE_SOURCE_DIR})
kvasir_compile_folders(simulation_test)

add_subdirectory(numa)
if(CMAKE_SYSTEM_PROCESSOR STREQUAL "x86_64" AND NOT KVASIR_SANITIZE)
  add_subdirectory(avx512)
endif()

# Scripts preload this; cmake/KvasirQueue.cmake must name each of them.
add_library(cluster_file_system MODULE EXCLUDE_FROM_ALL e2e/cluster_file_system.cc)
target_link_libraries(cluster_file_system PRIVATE kvasir_plain_flags)
