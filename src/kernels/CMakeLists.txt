# The tests compare instruction sets, and most kernels are not instrumented (see below). The tests of
# src/model run the portable ones under the address sanitizer.
kvasir_module(kernels DEPS base
  WITHOUT asan tsan)

# One translation unit for each instruction set: avx512.cc, avx2.cc, scalar.cc. Only these see the
# flags; everything else in the program stays at the floor of x86-64-v2. Loops over registers are
# only unrolled, and portable ones only turned into vector instructions, by -O3.
file(GLOB_RECURSE avx512_sources CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/*avx512.cc)
file(GLOB_RECURSE avx2_sources CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/*avx2.cc)
file(GLOB_RECURSE scalar_sources CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/*scalar.cc)
# g++ 12 warns about the deliberately undefined registers inside its own avx512fintrin.h.
set_source_files_properties(${avx512_sources} PROPERTIES COMPILE_OPTIONS
  "-O3;-mavx512f;-mavx512bw;-mavx512vl;-mavx512dq;-mavx512vnni;-mavx512vbmi;-mgfni;-mfma;-mf16c;-mprefer-vector-width=512;-Wno-uninitialized;-Wno-maybe-uninitialized")
set_source_files_properties(${avx2_sources} PROPERTIES COMPILE_OPTIONS "-O3;-mavx2;-mfma;-mf16c")
set_source_files_properties(${scalar_sources} PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON)
if(NOT KVASIR_SANITIZE MATCHES "address")
  set_source_files_properties(${scalar_sources} weights/search.cc matmul/pack.cc PROPERTIES COMPILE_OPTIONS "-O3")
endif()

# Kernels for AVX are never instrumented: intrinsics on arrays of registers would take minutes to compile.
# Address checks run the portable kernels, which share their loops with the others. Kernels do not
# synchronize, so the thread sanitizer needs none of them.
set(plain_sources ${avx512_sources} ${avx2_sources})
if(NOT KVASIR_SANITIZE MATCHES "address")
  list(APPEND plain_sources ${scalar_sources})
endif()
kvasir_plain_objects(kernels ${plain_sources})
