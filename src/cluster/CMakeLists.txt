# protoc writes C++ for the messages and services of the .proto files into the build folder. That code is
# not ours: it gets no warnings, sanitizers or clang-tidy. The headers of gRPC take many seconds to compile,
# so that code is compiled as one file, and nothing here is optimized much: the libraries copy the large messages.
set(generated "")
foreach(proto etcd control stage)
  set(outputs "")
  foreach(ending pb.cc pb.h grpc.pb.cc grpc.pb.h)
    list(APPEND outputs ${CMAKE_CURRENT_BINARY_DIR}/${proto}.${ending})
  endforeach()
  add_custom_command(
    OUTPUT ${outputs}
    COMMAND ${PROTOC_PROGRAM} --cpp_out=${CMAKE_CURRENT_BINARY_DIR} --grpc_out=${CMAKE_CURRENT_BINARY_DIR}
            --plugin=protoc-gen-grpc=${GRPC_PLUGIN_PROGRAM} -I ${CMAKE_CURRENT_SOURCE_DIR} ${proto}.proto
    DEPENDS ${proto}.proto VERBATIM)
  list(APPEND generated ${outputs})
endforeach()
add_custom_target(generated_headers DEPENDS ${generated})  # tools/lint.py needs them without a build.
add_library(kvasir_protocols STATIC ${generated})
add_dependencies(kvasir_protocols generated_headers)
target_compile_options(kvasir_protocols PRIVATE -w $<$<NOT:$<CONFIG:Release>>:-O0> -fno-exceptions)
set_target_properties(kvasir_protocols PROPERTIES UNITY_BUILD ON UNITY_BUILD_BATCH_SIZE 0 CXX_CLANG_TIDY "")
target_include_directories(kvasir_protocols SYSTEM INTERFACE ${CMAKE_CURRENT_BINARY_DIR})
target_link_libraries(kvasir_protocols PUBLIC ${GRPC_LIBRARIES})

# The case that is left out runs the same code as its neighbours, for 500 seeds.
kvasir_module(cluster DEPS base io kv store LIBS kvasir_protocols
  RELEASE_ONLY MapAgreementTest.ProcessesInAnyOrder*)
kvasir_optimize(kvasir_cluster -Og)
if(KVASIR_CONDA)  # Its Abseil and Protocol Buffers are built with NDEBUG, and their headers must agree with them.
  target_compile_options(kvasir_protocols PRIVATE -ffile-prefix-map=${CMAKE_SOURCE_DIR}=.)  # Their checks name files.
  foreach(target kvasir_protocols kvasir_cluster)
    target_compile_options(${target} PRIVATE -DNDEBUG "SHELL:-include fmt/format.h")
    set_target_properties(${target} PROPERTIES DISABLE_PRECOMPILE_HEADERS ON)
  endforeach()
endif()
if(TARGET cluster_test AND KVASIR_SANITIZE MATCHES "thread")
  # thread_sanitizer_test.cc says why the program exports nothing else.
  file(CONFIGURE OUTPUT exports.map CONTENT "{ global: __tsan_default_options; local: *; };\n")
  target_link_options(cluster_test PRIVATE LINKER:--version-script=${CMAKE_CURRENT_BINARY_DIR}/exports.map)
endif()
