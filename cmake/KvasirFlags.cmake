set(CMAKE_CXX_STANDARD 20)
set(CMAKE_CXX_STANDARD_REQUIRED ON)
set(CMAKE_CXX_EXTENSIONS OFF)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)

if(NOT CMAKE_BUILD_TYPE)
  set(CMAKE_BUILD_TYPE RelWithDebInfo)
endif()
# Stack traces name only functions. Line tables (CXXFLAGS=-g1) cost build time, and packages are stripped.
set(CMAKE_CXX_FLAGS_RELWITHDEBINFO -O2)
# The two types differ only in kvasir_optimize() and kvasir_cold_unit(), so they share many objects in ccache.
set(CMAKE_CXX_FLAGS_RELEASE -O2)
if(NOT CMAKE_BUILD_TYPE STREQUAL "Release" AND NOT KVASIR_SANITIZE)
  set(KVASIR_QUICK_BUILD ON)
endif()

find_program(CCACHE_PROGRAM ccache)
if(CCACHE_PROGRAM)
  # Object files do not depend on where the checkout lies, so that clones can share the cache.
  # CCACHE_DEPEND would prevent that, because CMake's unity files contain absolute paths.
  set(CMAKE_CXX_COMPILER_LAUNCHER ${CMAKE_COMMAND} -E env CCACHE_BASEDIR=${CMAKE_SOURCE_DIR}
      CCACHE_NOHASHDIR=1 CCACHE_SLOPPINESS=pch_defines,time_macros ${CCACHE_PROGRAM})
endif()

find_program(LLD_PROGRAM ld.lld)
if(LLD_PROGRAM AND NOT CMAKE_CROSSCOMPILING)
  add_link_options(-fuse-ld=lld)  # `./dev test` links some forty programs.
endif()

# kvasir_flags is for all targets; kvasir_plain_flags is the same without sanitizers.
add_library(kvasir_plain_flags INTERFACE)
add_library(kvasir_flags INTERFACE)
target_link_libraries(kvasir_flags INTERFACE kvasir_plain_flags)
# The floor of each architecture; kernels add their own instruction sets and are chosen at start.
if(CMAKE_SYSTEM_PROCESSOR STREQUAL "x86_64")
  set(architecture_flags -march=x86-64-v2)
else()
  # `char` is signed as on x86. -Wpsabi only says that g++ 10 changed how some arguments are passed.
  set(architecture_flags -fsigned-char -Wno-psabi)
endif()
# -ffp-contract=off: a result must not depend on which multiply-adds the compiler chooses to fuse.
# -fno-exceptions: cleaning up after exceptions that nothing catches costs a tenth of the build time. One that a library
# throws still reaches the handler in app/main.cc. A file that catches needs -fexceptions, or a target with KVASIR_CATCHES.
target_compile_options(kvasir_plain_flags INTERFACE
  -Wall -Wextra -Wshadow -Wnon-virtual-dtor -Woverloaded-virtual -Wno-unused-parameter
  -Werror=unused-result -Werror=return-type
  ${architecture_flags} -ffp-contract=off -fno-math-errno
  $<$<NOT:$<BOOL:$<TARGET_PROPERTY:KVASIR_CATCHES>>>:-fno-exceptions>
  -ffile-prefix-map=${CMAKE_SOURCE_DIR}=.)
# The tests refuse warnings for Arm at -O1 only. A false warning that needs -O2 must not stop the build on an Arm machine.
if(KVASIR_WERROR AND (CMAKE_CROSSCOMPILING OR CMAKE_SYSTEM_PROCESSOR STREQUAL "x86_64"))
  list(PREPEND CMAKE_CXX_COMPILER_LAUNCHER ${CMAKE_SOURCE_DIR}/tools/fail_on_warning.sh)
endif()
if(CMAKE_CXX_COMPILER_ID STREQUAL "GNU")
  # g++ collects its garbage from 256 MiB on, which takes a sixth of its time. Most of our files fit into 800 MiB.
  # With much memory for each core, the largest ones get 2 GiB. tools/jobs.py plans with both sizes.
  cmake_host_system_information(RESULT machine QUERY TOTAL_PHYSICAL_MEMORY NUMBER_OF_LOGICAL_CORES)
  list(JOIN machine / mib_per_core)
  math(EXPR plenty "${mib_per_core} / 10000")
  target_compile_options(kvasir_plain_flags INTERFACE --param=ggc-min-heapsize=$<IF:$<BOOL:${plenty}>,1048576,409600>)
endif()
if(CMAKE_CXX_COMPILER_ID STREQUAL "GNU" AND CMAKE_CXX_COMPILER_VERSION VERSION_GREATER_EQUAL 13)
  # It suspects each function that takes a temporary and returns a reference, such as a look-up by name.
  target_compile_options(kvasir_plain_flags INTERFACE -Wno-dangling-reference)
  # -O2 implies these. Without them, a unit with less optimization rejects the precompiled headers.
  if(CMAKE_SYSTEM_PROCESSOR STREQUAL "x86_64")
    set(KVASIR_AS_PRECOMPILED -munroll-only-small-loops -mvzeroupper)
  elseif(CMAKE_SYSTEM_PROCESSOR STREQUAL "aarch64" AND CMAKE_CXX_COMPILER_VERSION VERSION_GREATER_EQUAL 14)
    set(KVASIR_AS_PRECOMPILED -mearly-ra=all)
  endif()
endif()
if(CMAKE_CXX_COMPILER_ID STREQUAL "Clang")
  # Sources may use warnings and attributes that only g++ knows; an .inl file need not use all its constants in
  # each instruction set.
  target_compile_options(kvasir_plain_flags INTERFACE -Wthread-safety -Werror=thread-safety
    -Wno-unknown-warning-option -Wno-unknown-attributes -Wno-unused-const-variable)
endif()
if(KVASIR_TIDY)
  find_program(CLANG_TIDY_PROGRAM NAMES clang-tidy-18 clang-tidy-14 clang-tidy REQUIRED)
  set(CMAKE_CXX_CLANG_TIDY ${CLANG_TIDY_PROGRAM} --quiet)
endif()
if(KVASIR_FUZZ)
  # Coverage feedback in the libraries; the fuzz targets alone link libFuzzer's main.
  target_compile_options(kvasir_flags INTERFACE -fsanitize=fuzzer-no-link)
endif()
if(KVASIR_SANITIZE)
  # Instrumented code takes several times as long to compile, so it is optimized less. With sanitizers
  # g++ 12 takes empty optionals for uninitialized memory. Clang at -O0 compiles in half the time, but the tests of
  # `kv` and `text` alone then run for eleven minutes.
  target_compile_options(kvasir_flags INTERFACE -Og
    -fsanitize=${KVASIR_SANITIZE} -fno-omit-frame-pointer -Wno-maybe-uninitialized)
  add_link_options(-fsanitize=${KVASIR_SANITIZE})
  if(KVASIR_SANITIZE MATCHES "undefined")
    # The address sanitizer finds most of what `null`, `object-size` and `pointer-overflow` find. The first two cost a fifth
    # of the build time, and the last about a tenth, so only the fuzzer has it.
    target_compile_options(kvasir_flags INTERFACE -fno-sanitize-recover=undefined
      -fno-sanitize=null,object-size $<$<NOT:$<BOOL:${KVASIR_FUZZ}>>:-fno-sanitize=pointer-overflow>)
  endif()
  if(KVASIR_SANITIZE MATCHES "address" AND CMAKE_CXX_COMPILER_ID STREQUAL "GNU")
    add_link_options(-static-libasan -static-libubsan)  # The shared one spends a fifth of a test on thread-local storage.
  endif()
endif()
target_include_directories(kvasir_plain_flags INTERFACE ${CMAKE_SOURCE_DIR}/src)
