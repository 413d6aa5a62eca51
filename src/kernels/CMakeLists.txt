# Each instruction set has its own translation units, such as avx2.cc. Only these see its flags; everything else in
# the program runs on every processor of the architecture. Loops over registers are only unrolled, and portable
# ones only turned into vector instructions, by -O3.
function(kvasir_instruction_set name architecture)
  file(GLOB_RECURSE sources CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/${name}.cc)
  if(CMAKE_SYSTEM_PROCESSOR STREQUAL architecture AND NOT name IN_LIST left_out)
    set_source_files_properties(${sources} PROPERTIES COMPILE_OPTIONS "-O3;${ARGN}")
    set(vector_sources ${vector_sources} ${sources} PARENT_SCOPE)
  else()
    set_source_files_properties(${sources} PROPERTIES HEADER_FILE_ONLY ON)
  endif()
endfunction()

# The tests compare instruction sets, and most kernels are not instrumented (see below). The tests of
# src/model run the portable ones under the address sanitizer.
kvasir_module(kernels DEPS base
  WITHOUT asan tsan)

# kvasir_needs_feature(NAME FEATURE): without KVASIR_ALL_ISAS, leaves out a set unless /proc/cpuinfo lists the feature.
function(kvasir_needs_feature name feature)
  if(KVASIR_ALL_ISAS OR NOT CMAKE_SYSTEM_PROCESSOR STREQUAL "x86_64")
    return()
  endif()
  file(STRINGS /proc/cpuinfo found REGEX " ${feature}( |$)" LIMIT_COUNT 1)
  if(NOT found)
    set(left_out ${left_out} ${name} PARENT_SCOPE)
    string(TOUPPER KVASIR_WITHOUT_${name} macro)
    set_property(SOURCE simd/isa.cc left_out.cc APPEND PROPERTY COMPILE_DEFINITIONS ${macro})
  endif()
endfunction()
kvasir_needs_feature(avx_vnni avx_vnni)
kvasir_needs_feature(avx512bw avx512bw)
kvasir_needs_feature(avx512 avx512_vnni)
kvasir_needs_feature(amx amx_int8)

kvasir_instruction_set(avx2 x86_64 -mavx2 -mfma -mf16c)
kvasir_instruction_set(avx_vnni x86_64 -mavx2 -mfma -mf16c -mavxvnni)
# g++ 12 warns about the deliberately undefined registers inside its own avx512fintrin.h.
set(wide -mavx512f -mavx512bw -mavx512vl -mavx512dq -mfma -mf16c -mprefer-vector-width=512
  -Wno-uninitialized -Wno-maybe-uninitialized)
kvasir_instruction_set(avx512bw x86_64 ${wide})
kvasir_instruction_set(avx512 x86_64 ${wide} -mavx512vnni)
kvasir_instruction_set(amx x86_64 ${wide} -mavx512vnni -mamx-tile -mamx-int8)
# Both sets share this file. Only its code for int8 and int4 has VNNI, and avx512bw does not call that.
set_property(SOURCE attention/avx512bw.cc APPEND PROPERTY COMPILE_OPTIONS -mavx512vnni)
# g++ would move loads far ahead before it allocates registers, and then have too few of them.
set(in_order $<$<CXX_COMPILER_ID:GNU>:-fno-schedule-insns>)
kvasir_instruction_set(neon aarch64 -march=armv8.2-a+dotprod ${in_order})
kvasir_instruction_set(i8mm aarch64 -march=armv8.2-a+dotprod+i8mm ${in_order})

file(GLOB_RECURSE scalar_sources CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/*scalar.cc)
set_source_files_properties(${scalar_sources} PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON)
if(NOT KVASIR_SANITIZE MATCHES "address")
  set_source_files_properties(${scalar_sources} matmul/compact.cc matmul/pack.cc rotated/rotated.cc
    PROPERTIES COMPILE_OPTIONS "-O3")
endif()

# Vector kernels are never instrumented: intrinsics on arrays of registers would take minutes to compile.
# Address checks run the portable kernels, which share their loops with the others. Kernels do not
# synchronize, so the thread sanitizer needs none of them.
set(plain_sources ${vector_sources})
if(NOT KVASIR_SANITIZE MATCHES "address")
  list(APPEND plain_sources ${scalar_sources})
endif()
kvasir_plain_objects(kernels ${plain_sources})
