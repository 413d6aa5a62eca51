file(GLOB_RECURSE app_sources CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/*.cc)
list(FILTER app_sources EXCLUDE REGEX "_test\\.cc$")
if(app_sources)
  add_executable(kvasir ${app_sources})
  set_target_properties(kvasir PROPERTIES RUNTIME_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR})
  target_link_libraries(kvasir PRIVATE kvasir_sim kvasir_server kvasir_route kvasir_api kvasir_cluster kvasir_engine kvasir_hub kvasir_http kvasir_io PkgConfig::EDIT
    kvasir_gateway PkgConfig::XXHASH)
  target_include_directories(kvasir PRIVATE ${CMAKE_CURRENT_SOURCE_DIR})
  target_compile_definitions(kvasir PRIVATE KVASIR_VERSION="${PROJECT_VERSION}")
  kvasir_use_headers(kvasir product)
  # Commands read options and print results; the libraries do the work. Only the loops that measure the
  # machine must be fast.
  kvasir_optimize(kvasir "-Og;-Wno-maybe-uninitialized")
  set_source_files_properties(bench/machine_limits.cc bench/quiet_rounds.cc PROPERTIES COMPILE_OPTIONS -O2
    SKIP_PRECOMPILE_HEADERS ON)  # g++ 12 crashes at -O2 on headers that were precompiled at -Og.
  kvasir_compile_folders(kvasir)
endif()
