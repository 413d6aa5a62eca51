cmake_minimum_required(VERSION 3.25)

# pip cannot install the system's packages, so all that are missing are named before anything fails.
if(SKBUILD AND EXISTS /var/lib/dpkg/status AND NOT DEFINED ENV{KVASIR_NO_PACKAGES})
  execute_process(COMMAND ${CMAKE_SOURCE_DIR}/tools/packages.sh outdated build OUTPUT_VARIABLE outdated)
  if(outdated)
    message(FATAL_ERROR "Too old for Kvasir: ${outdated}"
      "Run `./dev package` in a clone, which takes conda-forge's packages, and install its wheel.\n"
      "If you have newer ones from elsewhere, set KVASIR_NO_PACKAGES=1.")
  endif()
  execute_process(COMMAND ${CMAKE_SOURCE_DIR}/tools/packages.sh missing build OUTPUT_VARIABLE missing)
  string(REPLACE "\n" " " missing "${missing}")
  if(missing)
    message(FATAL_ERROR "Building Kvasir needs packages of the system. Install them as root:\n"
      "  apt-get install --no-install-recommends ${missing}--no-remove\n"
      "If they conflict with installed ones, run `./dev package` in a clone, and install its wheel.\n"
      "If you have these libraries from elsewhere, set KVASIR_NO_PACKAGES=1.")
  endif()
elseif(SKBUILD)
  message(STATUS "Kvasir needs what the groups `build` and `library` in tools/debian_packages.txt list")
endif()

# KVASIR_CONDA is the conda environment that g++ comes from, if any. The libraries must come from there too.
find_program(KVASIR_GXX g++ NO_CMAKE_SYSTEM_PATH)
string(REGEX REPLACE "/bin/[^/]*$" "" prefix "${KVASIR_GXX}")
if(IS_DIRECTORY ${prefix}/conda-meta)
  set(KVASIR_CONDA ${prefix})
  list(PREPEND CMAKE_PREFIX_PATH ${KVASIR_CONDA})
  find_program(CLANG_PROGRAM clang++ PATHS ${KVASIR_CONDA}/bin NO_DEFAULT_PATH)
  find_path(KVASIR_KATEX katex.min.css PATHS ${KVASIR_CONDA}/lib/node_modules/katex/dist)
  # conda-forge lacks three of the page's scripts. Debian's are taken if all are installed, and new enough.
  if(EXISTS /var/lib/dpkg/status)
    execute_process(COMMAND ${CMAKE_SOURCE_DIR}/tools/packages.sh installed page OUTPUT_VARIABLE listing ERROR_QUIET)
    string(REGEX MATCHALL "[^\n]+" KVASIR_PAGE_PACKAGES "${listing}")
  endif()
  list(LENGTH KVASIR_PAGE_PACKAGES count)
  if(count LESS 3)
    set(KVASIR_PAGE_PACKAGES "")
    list(APPEND CMAKE_IGNORE_PATH /usr/share/javascript/marked /usr/share/javascript/pdf/build /usr/share/nodejs/prismjs/components)
  endif()
endif()

# Clang makes the GPU's kernels, and compiles everything for the linter and the fuzzer.
find_program(CLANG_PROGRAM NAMES clang++-18 clang++-14 clang++)
if((KVASIR_TIDY OR KVASIR_FUZZ) AND NOT CMAKE_CXX_COMPILER)
  set(CMAKE_CXX_COMPILER ${CLANG_PROGRAM})
endif()
project(kvasir VERSION 0.15.0 LANGUAGES CXX)

option(KVASIR_WERROR "Treat warnings as errors" OFF)
option(KVASIR_TESTS "Build the tests" ON)
option(KVASIR_WITH_GPU "Build the GPU's kernels and its simulator; the deep tests need them" ON)
option(KVASIR_ALL_ISAS "Build kernels also for the instruction sets that this processor lacks; the deep tests need them" ON)
option(KVASIR_BENCH "Build the programs of bench/" OFF)
option(KVASIR_FUZZ "Build libFuzzer targets (needs clang)" OFF)
option(KVASIR_TIDY "Run clang-tidy on every file that is compiled" OFF)
set(KVASIR_SANITIZE "" CACHE STRING "Value for -fsanitize=, for instance address,undefined")

list(APPEND CMAKE_MODULE_PATH "${CMAKE_SOURCE_DIR}/cmake")
include(KvasirSearchPaths)
include(KvasirFlags)
include(KvasirEntries)
include(KvasirModule)
include(KvasirDependencies)
include(KvasirHeaders)

include(GNUInstallDirs)

if(KVASIR_TESTS)
  enable_testing()
endif()
add_subdirectory(src)
add_subdirectory(app)
if(KVASIR_TESTS OR KVASIR_FUZZ)
  add_subdirectory(tests/fuzz)
endif()
if(KVASIR_TESTS)
  add_subdirectory(tests)
endif()
if(KVASIR_BENCH)
  add_subdirectory(bench)
elseif(KVASIR_TESTS)
  add_subdirectory(bench EXCLUDE_FROM_ALL)  # `./dev test` compiles it.
endif()

include(KvasirLocalHeaders)
include(KvasirInstall)
