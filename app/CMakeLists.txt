file(GLOB_RECURSE app_sources CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/*.cc)
list(FILTER app_sources EXCLUDE REGEX "_test\\.cc$")
# CLI11 throws, and main.cc reports what the standard library throws.
set(catching ${app_sources})
list(FILTER catching INCLUDE REGEX "/app/(cli/[^/]*|main\\.cc)$")
list(REMOVE_ITEM app_sources ${catching})
add_library(kvasir_cli OBJECT ${catching})
add_executable(kvasir ${app_sources} $<TARGET_OBJECTS:kvasir_cli>)
set_target_properties(kvasir PROPERTIES RUNTIME_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR})
foreach(target kvasir kvasir_cli)
  target_link_libraries(${target} PRIVATE kvasir_sim kvasir_server kvasir_route kvasir_api kvasir_cluster kvasir_engine
    kvasir_batch kvasir_hub kvasir_http kvasir_io PkgConfig::EDIT kvasir_gateway PkgConfig::XXHASH)
  target_include_directories(${target} PRIVATE ${CMAKE_CURRENT_SOURCE_DIR})
  target_compile_definitions(${target} PRIVATE KVASIR_VERSION="${PROJECT_VERSION}" _GLIBCXX_ASSERTIONS)
  # Commands read options and print results; the libraries do the work.
  kvasir_optimize(${target} "-Og;-Wno-maybe-uninitialized")
endforeach()
set_target_properties(kvasir_cli PROPERTIES KVASIR_CATCHES ON)
kvasir_compile_folders(kvasir_cli app_cli)
if(fmt_VERSION VERSION_GREATER_EQUAL 12)  # Its core.h lacks fmt::format, which other targets have precompiled.
  target_compile_options(kvasir_cli PRIVATE "SHELL:-include fmt/format.h")
endif()
kvasir_use_headers(kvasir product)
# The loops that measure the machine must be fast.
set_source_files_properties(bench/machine_limits.cc bench/quiet_rounds.cc PROPERTIES COMPILE_OPTIONS -O2
  SKIP_PRECOMPILE_HEADERS ON)  # g++ 12 crashes at -O2 on headers that were precompiled at -Og.
kvasir_compile_folders(kvasir)
kvasir_link_fast_code_first(kvasir engine kv model text store http route gateway sim base gguf image hub wire request
  protocol api door io)
