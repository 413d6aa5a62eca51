# Each NAME_fuzz.cc in this folder is a fuzz target with its seeds in corpus/NAME. With KVASIR_FUZZ each is a
# libFuzzer program NAME_fuzz; otherwise corpus_test.cc feeds them their seeds.
file(GLOB fuzz_sources CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/*_fuzz.cc)
set(fuzz_libraries kvasir_base kvasir_io kvasir_http kvasir_gguf kvasir_text kvasir_image kvasir_kv kvasir_store
  kvasir_model kvasir_hub kvasir_protocol)
set(api_libraries kvasir_api kvasir_fake_runner)
if(KVASIR_FUZZ)
  foreach(source ${fuzz_sources})
    get_filename_component(name ${source} NAME_WE)
    add_executable(${name} ${source})
    target_link_libraries(${name} PRIVATE kvasir_flags ${fuzz_libraries} ${api_libraries})
    target_include_directories(${name} PRIVATE ${CMAKE_SOURCE_DIR})
    target_compile_definitions(${name} PRIVATE KVASIR_FUZZ)
    target_link_options(${name} PRIVATE -fsanitize=fuzzer)
  endforeach()
else()
  # This target needs a whole server, which takes long to compile with a sanitizer.
  list(FILTER fuzz_sources EXCLUDE REGEX "/bookmarks_fuzz.cc$")
  kvasir_test(api_corpus_test SOURCES corpus_test.cc bookmarks_fuzz.cc LIBS ${api_libraries} WITHOUT tsan)
  # The targets reach only these sources of the large module `store`.
  set(store_sources block_codec.cc cipher.cc redis/resp.cc)
  list(TRANSFORM store_sources PREPEND ${CMAKE_SOURCE_DIR}/src/store/)
  list(REMOVE_ITEM fuzz_libraries kvasir_store)
  kvasir_test(corpus_test SOURCES corpus_test.cc ${fuzz_sources} ${store_sources}
    LIBS ${fuzz_libraries} OpenSSL::Crypto PkgConfig::XXHASH WITHOUT tsan)
  if(TEST release/corpus)  # Without a sanitizer it finds little.
    set_tests_properties(release/corpus PROPERTIES LABELS extra)
  endif()
  # Built first: it needs most libraries, which then compile in parallel instead of one test's at a time.
  if(TEST build/asan/corpus_test)
    set_tests_properties(build/asan/corpus_test PROPERTIES COST 200)
  endif()
  foreach(program corpus_test api_corpus_test)
    target_include_directories(${program} PRIVATE ${CMAKE_SOURCE_DIR})
    kvasir_compile_folders(${program})
  endforeach()
endif()
