# The tests of src/kernels with the AVX-512 and AMX kernels, on any processor that has AVX2 (on_avx2.h). The linker prefers
# the objects of this folder to those in the library of kernels.
file(GLOB_RECURSE kernels CONFIGURE_DEPENDS ${CMAKE_SOURCE_DIR}/src/kernels/avx512*.cc ${CMAKE_SOURCE_DIR}/src/kernels/amx.cc)
set(isa ${CMAKE_SOURCE_DIR}/src/kernels/simd/isa.cc)
add_library(kvasir_emulated_avx512 OBJECT EXCLUDE_FROM_ALL ${kernels} ${isa})
target_link_libraries(kvasir_emulated_avx512 PRIVATE kvasir_plain_flags)
set_target_properties(kvasir_emulated_avx512 PROPERTIES CXX_CLANG_TIDY "")
# An index beyond a table of kernels may well give the right result, so bounds are checked.
set(bounds -fsanitize=bounds$<$<CXX_COMPILER_ID:GNU>:-strict>)
# -O0 ignores the requests to unroll loops, which would take four times as long to compile.
target_compile_options(kvasir_emulated_avx512 PRIVATE -O0 -w -Wno-psabi ${bounds} -fno-sanitize-recover=all)
set_source_files_properties(${kernels} PROPERTIES
  COMPILE_OPTIONS "-mavx2;-mfma;-mf16c;-include;${CMAKE_CURRENT_SOURCE_DIR}/on_avx2.h")
set_source_files_properties(${isa} PROPERTIES
  COMPILE_OPTIONS "-DKVASIR_EMULATED_TILES;-D__builtin_cpu_supports(feature)=__builtin_cpu_supports(\"avx2\")")

kvasir_test(avx512_test SOURCES emulation_test.cc $<TARGET_OBJECTS:kernels_test> LIBS kvasir_emulated_avx512 kvasir_kernels)
target_link_options(avx512_test PRIVATE ${bounds})
