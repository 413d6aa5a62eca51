# Precompiled headers. The libraries' headers are parsed once for the product and once for the tests.
set(product_headers <algorithm> <array> <atomic> <charconv> <chrono> <cmath> <condition_variable> <deque>
  <filesystem> <fstream> <functional> <map> <memory> <mutex> <optional> <set> <span> <string> <thread>
  <unordered_map> <variant> <vector> <absl/status/statusor.h> <fmt/format.h>
  <../cmake/precompiled_json.h>)  # Seen from src/. With an absolute path, clones would not share ccache.
set(test_headers ${product_headers} <gmock/gmock.h> <gtest/gtest.h>)

file(CONFIGURE OUTPUT ${CMAKE_BINARY_DIR}/empty.cc CONTENT "")
foreach(kind product test)
  add_library(kvasir_${kind}_headers OBJECT EXCLUDE_FROM_ALL ${CMAKE_BINARY_DIR}/empty.cc)
  target_link_libraries(kvasir_${kind}_headers PRIVATE kvasir_flags absl::statusor fmt::fmt)
  target_compile_definitions(kvasir_${kind}_headers PRIVATE _GLIBCXX_ASSERTIONS)
  target_precompile_headers(kvasir_${kind}_headers PRIVATE ${${kind}_headers})
endforeach()
if(KVASIR_TESTS)
  target_link_libraries(kvasir_test_headers PRIVATE GTest::gtest GTest::gmock)
endif()

# kvasir_use_headers(TARGET product|test). Clang builds use no precompiled headers, so that they detect a missing #include.
function(kvasir_use_headers target kind)
  target_compile_definitions(${target} PRIVATE _GLIBCXX_ASSERTIONS)
  if(CMAKE_CXX_COMPILER_ID STREQUAL "GNU")
    target_precompile_headers(${target} REUSE_FROM kvasir_${kind}_headers)
  endif()
endfunction()
