# kvasir_module(NAME [ONE_UNIT] [PLAIN_IN_TSAN] [SANITIZE_TESTS] [DEPS module...] [LIBS library...]
#               [TEST_LIBS library...] [option of kvasir_test...])
#
# One folder of src/ is one static library kvasir_NAME of all *.cc files in it and below, and, if there are
# *_test.cc files, one test program NAME_test. DEPS are the modules that the table in docs/dev/ARCHITECTURE.md
# allows; LIBS are third-party targets, private since their headers appear only in .cc files.
# A subfolder `testing` is no part of the product. TEST_LIBS are libraries that only the tests need.
# ONE_UNIT compiles the subfolders together with the top one, for modules whose parts share most of their headers.
# The tests run under both sanitizers; kvasir_test() explains the options that restrict this.
# PLAIN_IN_TSAN is for a module whose threads, if any, only share out a computation. The thread sanitizer's
# build leaves out its tests, and takes its library from build/release.
# The address sanitizer's build instruments the product, and takes the tests' own objects from build/release.
# With SANITIZE_TESTS it instruments those too.
# Files are globbed with CONFIGURE_DEPENDS: adding a file needs no edit here.
function(kvasir_module name)
  cmake_parse_arguments(ARG "ONE_UNIT;PLAIN_IN_TSAN;SANITIZE_TESTS" "" "DEPS;LIBS;TEST_LIBS;WITHOUT;RELEASE_ONLY;ONE_THREAD" ${ARGN})
  file(GLOB_RECURSE sources CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/*.cc)
  set(tests ${sources})
  list(FILTER sources EXCLUDE REGEX "(_(test|bench|fuzz)|/testing/[^/]*)\\.cc$")
  list(FILTER tests INCLUDE REGEX "_test\\.cc$")
  if(NOT sources)
    return()
  endif()
  if(ARG_PLAIN_IN_TSAN AND KVASIR_SANITIZE STREQUAL "thread")
    list(TRANSFORM ARG_DEPS PREPEND kvasir_)
    add_library(kvasir_${name} STATIC IMPORTED GLOBAL)
    set_target_properties(kvasir_${name} PROPERTIES
      IMPORTED_LOCATION ${CMAKE_BINARY_DIR}/../release/src/${name}/libkvasir_${name}.a)
    target_link_libraries(kvasir_${name} INTERFACE ${ARG_DEPS} ${ARG_LIBS})
    return()
  endif()
  add_library(kvasir_${name} STATIC ${sources})
  target_link_libraries(kvasir_${name} PUBLIC kvasir_flags)
  foreach(dep ${ARG_DEPS})
    if(TARGET kvasir_${dep})
      target_link_libraries(kvasir_${name} PUBLIC kvasir_${dep})
    endif()
  endforeach()
  target_link_libraries(kvasir_${name} PRIVATE ${ARG_LIBS})
  if(NOT name STREQUAL "kernels")
    kvasir_use_headers(kvasir_${name} product)
  endif()
  if(name MATCHES "^(io|http|bucket|gateway|cluster|hub|catalog|wire|protocol|door|api|route|batch|server)$")
    kvasir_check_by_calls(kvasir_${name})  # The tests spend little time in these modules.
  endif()
  set(unit "")
  if(ARG_ONE_UNIT)
    set(unit src_${name})
  endif()
  kvasir_compile_folders(kvasir_${name} ${unit})
  if(NOT KVASIR_TESTS OR NOT tests)
    return()
  endif()
  set(test ${name}_test)
  set(options LIBS kvasir_${name} ${ARG_LIBS} ${ARG_TEST_LIBS} WITHOUT ${ARG_WITHOUT} RELEASE_ONLY ${ARG_RELEASE_ONLY}
    ONE_THREAD ${ARG_ONE_THREAD})
  if(ARG_SANITIZE_TESTS OR NOT KVASIR_SANITIZE MATCHES "address")
    kvasir_test(${test} SOURCES ${tests} ${options})
    kvasir_compile_folders(${test} ${unit})
    file(GENERATE OUTPUT ${test}.objects CONTENT "\"$<JOIN:$<TARGET_OBJECTS:${test}>,\" \">\"")
  elseif(NOT asan IN_LIST ARG_WITHOUT)
    kvasir_test(${test} SOURCES ${CMAKE_BINARY_DIR}/empty.cc ${options})
    set(plain ${CMAKE_BINARY_DIR}/../release/src/${name}/${test})
    # The linker keeps the first copy of an inline function, which must be the instrumented one.
    target_link_options(${test} PRIVATE
      LINKER:--whole-archive,$<TARGET_FILE:kvasir_${name}>,--no-whole-archive @${plain}.objects)
    set_target_properties(${test} PROPERTIES LINK_DEPENDS ${plain} DISABLE_PRECOMPILE_HEADERS ON)
    set_property(TEST build/asan/${test} APPEND PROPERTY FIXTURES_REQUIRED build/release/${test})
  endif()
endfunction()

# kvasir_test(NAME_test SOURCES file... LIBS target... [option...])
#
# A GoogleTest program, and the entry PRESET/NAME of the CTest queue. It runs in the release build and under both
# sanitizers, unless the options say otherwise:
#   WITHOUT asan|tsan...      the presets that leave it out
#   RELEASE_ONLY pattern...   the cases that the sanitizers leave out
#   ONE_THREAD pattern...     long cases that start no thread, which the thread sanitizer leaves out
#   SHARDS count              splits a long program into entries PRESET/NAME/1 and so on, which start first
#   MODELS                    it needs the real models
# It finds its files from the top folder of the repository, where it must be started. So its object files
# do not depend on where the checkout lies.
function(kvasir_test name)
  cmake_parse_arguments(ARG "MODELS" "SHARDS" "SOURCES;LIBS;WITHOUT;RELEASE_ONLY;ONE_THREAD" ${ARGN})
  add_executable(${name} ${ARG_SOURCES})
  target_link_libraries(${name} PRIVATE kvasir_flags ${ARG_LIBS} GTest::gtest GTest::gmock GTest::gtest_main)
  # -Og: tests are compiled more often than run, and what they test has its own flags.
  target_compile_options(${name} PRIVATE -Og -Wno-maybe-uninitialized ${KVASIR_AS_PRECOMPILED})
  kvasir_check_by_calls(${name})
  kvasir_use_headers(${name} test)
  file(RELATIVE_PATH folder ${CMAKE_SOURCE_DIR} ${CMAKE_CURRENT_SOURCE_DIR})
  target_compile_definitions(${name} PRIVATE
    KVASIR_TESTDATA_DIR="${folder}/testdata" KVASIR_GOLDEN_DIR="tests/golden")

  cmake_path(GET CMAKE_BINARY_DIR FILENAME preset)
  if(preset IN_LIST ARG_WITHOUT)
    return()
  endif()
  kvasir_build_entry(${preset} ${CMAKE_BINARY_DIR} ${name})
  set(fixtures build/${preset}/${name})
  if(ARG_MODELS)
    list(APPEND fixtures fetch/models)
  endif()
  # The options that the user has set come last, and so they win.
  set(environment ASAN_OPTIONS=string_prepend:detect_stack_use_after_return=1:strict_string_checks=1:
    UBSAN_OPTIONS=string_prepend:print_stacktrace=1: TSAN_OPTIONS=string_prepend:second_deadlock_stack=1:)
  if(KVASIR_WERROR)  # In CI, each allocation records only four frames. With fewer than two, no leak is reported.
    list(APPEND environment ASAN_OPTIONS=string_prepend:malloc_context_size=4:)
  endif()
  if(KVASIR_SANITIZE STREQUAL "thread")
    list(APPEND ARG_RELEASE_ONLY ${ARG_ONE_THREAD})
  endif()
  if(KVASIR_SANITIZE AND ARG_RELEASE_ONLY)
    list(JOIN ARG_RELEASE_ONLY : left_out)
    list(APPEND environment GTEST_FILTER=string_append:-${left_out})
  endif()
  string(REGEX REPLACE "(.*)_test$" "${preset}/\\1" entry ${name})
  set(arguments COMMAND ${KVASIR_PLAIN} ${CMAKE_CURRENT_BINARY_DIR}/${name} PROPERTIES)
  if(NOT ARG_SHARDS)
    kvasir_entry(${entry} ${arguments} COST 20
      FIXTURES_REQUIRED "${fixtures}" ENVIRONMENT_MODIFICATION "${environment}")
    return()
  endif()
  foreach(shard RANGE 1 ${ARG_SHARDS})
    math(EXPR index "${shard} - 1")
    kvasir_entry(${entry}/${shard} ${arguments} COST 90
      ENVIRONMENT "GTEST_TOTAL_SHARDS=${ARG_SHARDS};GTEST_SHARD_INDEX=${index}"
      FIXTURES_REQUIRED "${fixtures}" ENVIRONMENT_MODIFICATION "${environment}")
  endforeach()
endfunction()

# kvasir_check_by_calls(TARGET): the address sanitizer's checks become calls, which compile faster and run more slowly.
function(kvasir_check_by_calls target)
  if(KVASIR_SANITIZE MATCHES "address" AND CMAKE_CXX_COMPILER_ID STREQUAL "GNU")
    target_compile_options(${target} PRIVATE --param=asan-instrumentation-with-call-threshold=0)
  endif()
endfunction()

# kvasir_compile_folders(TARGET [UNIT])
#
# Compiles all files of a folder as one, which takes a third of the time: headers are read and templates
# are instantiated once. File-local names must therefore be unique within a folder. The `clang` preset
# compiles each file by itself, so that a missing #include is found. With UNIT, all folders are one.
function(kvasir_compile_folders target)
  if(KVASIR_TIDY)
    return()
  endif()
  get_target_property(sources ${target} SOURCES)
  foreach(source ${sources})
    get_filename_component(folder ${source} ABSOLUTE)
    get_filename_component(folder ${folder} DIRECTORY)
    file(RELATIVE_PATH folder ${CMAKE_SOURCE_DIR} ${folder})
    string(MAKE_C_IDENTIFIER ${folder} group)
    if(ARGC GREATER 1)
      set(group ${ARGV1})
    endif()
    set_property(SOURCE ${source} PROPERTY UNITY_GROUP ${group})
  endforeach()
  set_target_properties(${target} PROPERTIES UNITY_BUILD ON UNITY_BUILD_MODE GROUP)
endfunction()

# kvasir_separate_unit(FOLDER...): takes these folders of the calling module out of its ONE_UNIT, into a second one.
# A unit costs some seconds more in the first build, and halves the time of each later change.
function(kvasir_separate_unit first)
  cmake_path(GET CMAKE_CURRENT_SOURCE_DIR FILENAME module)
  foreach(folder ${ARGV})
    file(GLOB sources ${CMAKE_CURRENT_SOURCE_DIR}/${folder}/*.cc)
    list(FILTER sources EXCLUDE REGEX "_test\\.cc$")
    set_property(SOURCE ${sources} PROPERTY UNITY_GROUP src_${module}_${first})
  endforeach()
endfunction()

# kvasir_optimize(TARGET LEVEL): compiles a target with -O1 or -Og. That takes a tenth or a third less time
# than -O2, and suits code that runs once for a request or a start. Packages have the build type Release, and keep -O2.
function(kvasir_optimize target level)
  if(KVASIR_QUICK_BUILD)
    target_compile_options(${target} PRIVATE ${level} ${KVASIR_AS_PRECOMPILED})
    list(GET level 0 level)
    set_target_properties(${target} PROPERTIES KVASIR_LEVEL ${level})
  endif()
endfunction()

# kvasir_optimize_folders(LEVEL FOLDER...): the same for these folders of the calling module.
function(kvasir_optimize_folders level)
  cmake_path(GET CMAKE_CURRENT_SOURCE_DIR FILENAME module)
  foreach(folder ${ARGN})
    string(MAKE_C_IDENTIFIER src/${module}/${folder} group)
    set(unit ${CMAKE_CURRENT_BINARY_DIR}/CMakeFiles/kvasir_${module}.dir/Unity/unity_${group}_cxx.cxx)
    if(KVASIR_QUICK_BUILD)
      set_source_files_properties(${unit} PROPERTIES COMPILE_OPTIONS "${level};-Wno-maybe-uninitialized;${KVASIR_AS_PRECOMPILED}")
    endif()
  endforeach()
endfunction()

# kvasir_cold_unit(PATTERN...): compiles these files of the calling module as one unit with -Og, except for packages.
# They must have no loop over tokens, weights or blocks.
function(kvasir_cold_unit)
  if(NOT KVASIR_QUICK_BUILD)
    return()
  endif()
  cmake_path(GET CMAKE_CURRENT_SOURCE_DIR FILENAME module)
  file(GLOB sources ${ARGV})
  list(FILTER sources EXCLUDE REGEX "_test\\.cc$")
  list(FILTER sources INCLUDE REGEX "\\.cc$")
  set_property(SOURCE ${sources} PROPERTY UNITY_GROUP src_${module}_cold)
  kvasir_optimize_folders(-Og cold)
endfunction()

# kvasir_link_fast_code_first(TARGET MODULE...): the linker keeps the first copy of a template that several units have
# compiled. So the most optimized units of these modules come first, before the target's own.
function(kvasir_link_fast_code_first target)
  if(NOT KVASIR_QUICK_BUILD)
    return()
  endif()
  foreach(wanted level-NOTFOUND -O1)
    foreach(module ${ARGN})
      get_target_property(level kvasir_${module} KVASIR_LEVEL)
      if(level STREQUAL wanted)
        target_link_options(${target} PRIVATE "$<FILTER:$<TARGET_OBJECTS:kvasir_${module}>,EXCLUDE,_cold_cxx>")
      endif()
    endforeach()
  endforeach()
endfunction()

# kvasir_plain_objects(MODULE SOURCE...): compiles these sources of a module without sanitizers. They take minutes
# to compile. Their flags are the same in every build, so the builds with sanitizers find them in ccache.
function(kvasir_plain_objects module)
  set(name kvasir_plain_${module})
  get_target_property(sources kvasir_${module} SOURCES)
  list(REMOVE_ITEM sources ${ARGN})
  set_target_properties(kvasir_${module} PROPERTIES SOURCES "${sources}")
  add_library(${name} OBJECT ${ARGN})
  target_link_libraries(${name} PRIVATE kvasir_plain_flags)
  target_sources(kvasir_${module} PRIVATE $<TARGET_OBJECTS:${name}>)
endfunction()
