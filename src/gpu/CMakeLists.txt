pkg_check_modules(ZSTD REQUIRED IMPORTED_TARGET libzstd)
# The tests run only kernels, which are not instrumented.
kvasir_module(gpu DEPS base kernels LIBS ${CMAKE_DL_LIBS} PkgConfig::ZSTD
  WITHOUT asan tsan)

# The kernels' form for the emulator is portable C++. It needs fused multiply-adds, and these are not among the basic
# instructions of x86. An access that is not aligned stops it, as it stops a GPU.
file(GLOB kernels CONFIGURE_DEPENDS kernels/*.cc)
set(options -ftree-vectorize -fno-strict-aliasing -fsanitize=alignment -fsanitize-undefined-trap-on-error
  -Wno-unknown-pragmas)
if(CMAKE_SYSTEM_PROCESSOR STREQUAL "x86_64")
  list(APPEND options -mavx2 -mfma)
endif()
set_source_files_properties(${kernels} PROPERTIES COMPILE_OPTIONS "${options}")
set(fibers ${CMAKE_CURRENT_SOURCE_DIR}/emulator/fibers.cc)
if(KVASIR_WITH_GPU)
  kvasir_plain_objects(gpu ${kernels} ${fibers})
else()
  set_source_files_properties(${kernels} ${fibers} simulated_driver.cc PROPERTIES HEADER_FILE_ONLY ON)
  target_compile_definitions(kvasir_gpu PRIVATE KVASIR_WITHOUT_GPU)
endif()

# Clang makes the GPU's form of the kernels. It needs no CUDA toolkit.
set(ptx_files "")
if(KVASIR_WITH_GPU AND CLANG_PROGRAM AND NOT KVASIR_SANITIZE)
  # Clang takes the headers of the newest gcc, which may have none for C++.
  set(std_headers ${CMAKE_CXX_IMPLICIT_INCLUDE_DIRECTORIES})
  list(FILTER std_headers INCLUDE REGEX "/c[+][+]/")
  list(TRANSFORM std_headers PREPEND -idirafter)
  foreach(source ${kernels})
    cmake_path(GET source STEM name)
    set(ptx ${CMAKE_CURRENT_BINARY_DIR}/${name}.ptx)
    add_custom_command(OUTPUT ${ptx}
      COMMAND ${CLANG_PROGRAM} -x cuda --cuda-device-only --cuda-gpu-arch=sm_80
        --cuda-path=/nonexistent -nocudainc -nocudalib -Xclang -target-feature -Xclang +ptx74
        -D__INTEL_LLVM_COMPILER -DSYCL_LANGUAGE_VERSION  # Else glibc 2.41 declares __float128, which GPUs lack.
        -std=c++20 -O3 -ffp-contract=off -fno-math-errno -fno-strict-aliasing -fno-verbose-asm
        -mllvm -inline-threshold=100000  # Also lambdas must be inlined.
        -I${CMAKE_SOURCE_DIR}/src ${std_headers} -MD -MF ${ptx}.d -MT ${ptx} -S ${source} -o ${ptx}
      DEPENDS ${source} DEPFILE ${ptx}.d VERBATIM)
    list(APPEND ptx_files ${ptx})
  endforeach()
else()
  message(STATUS "No GPU kernels in this build: they are off, it has sanitizers, or clang is missing")
  set(ptx_files ${CMAKE_CURRENT_BINARY_DIR}/none.ptx)  # Ninja would take an empty file for the real one later.
  file(WRITE ${ptx_files} "")
endif()
set(ptx_output ${CMAKE_CURRENT_BINARY_DIR}/ptx.inc)
add_custom_command(OUTPUT ${ptx_output}
  COMMAND ${CMAKE_COMMAND} -D OUTPUT=${ptx_output} -D "INPUTS=${ptx_files}" -P ${CMAKE_SOURCE_DIR}/cmake/EmbedCompressed.cmake
  DEPENDS ${ptx_files} ${CMAKE_SOURCE_DIR}/cmake/EmbedCompressed.cmake VERBATIM)
set_source_files_properties(ptx.cc PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON)
target_sources(kvasir_gpu PRIVATE ${ptx_output})
target_include_directories(kvasir_gpu PRIVATE ${CMAKE_CURRENT_BINARY_DIR})
