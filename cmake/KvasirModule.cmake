# kvasir_module(NAME [DEPS module...] [LIBS library...])
#
# One folder of src/ is one static library kvasir_NAME of all *.cc files in it and below, and, if there are
# *_test.cc files, one test program NAME_test. DEPS are the modules that the table in docs/ARCHITECTURE.md
# allows; LIBS are third-party targets, private since their headers appear only in .cc files.
# Files are globbed with CONFIGURE_DEPENDS: adding a file needs no edit here.
function(kvasir_module name)
  cmake_parse_arguments(ARG "" "" "DEPS;LIBS" ${ARGN})
  file(GLOB_RECURSE sources CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/*.cc)
  set(tests ${sources})
  list(FILTER sources EXCLUDE REGEX "_(test|bench|fuzz)\\.cc$")
  list(FILTER tests INCLUDE REGEX "_test\\.cc$")
  if(NOT sources)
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
  kvasir_compile_folders(kvasir_${name})
  if(KVASIR_TESTS AND tests)
    kvasir_test(${name}_test SOURCES ${tests} LIBS kvasir_${name} ${ARG_LIBS})
    kvasir_compile_folders(${name}_test)
  endif()
endfunction()

# kvasir_test(NAME SOURCES file... LIBS target...)
#
# A GoogleTest program that `./dev test` builds and runs (tools/run_tests.py says under which presets).
# It finds its files from the top folder of the repository, where it must be started. So its object files
# do not depend on where the checkout lies.
function(kvasir_test name)
  cmake_parse_arguments(ARG "" "" "SOURCES;LIBS" ${ARGN})
  add_executable(${name} ${ARG_SOURCES})
  target_link_libraries(${name} PRIVATE kvasir_flags ${ARG_LIBS} GTest::gtest GTest::gmock GTest::gtest_main)
  # -Og: tests are compiled more often than run, and what they test has its own flags.
  target_compile_options(${name} PRIVATE -Og -Wno-maybe-uninitialized)
  kvasir_use_headers(${name} test)
  file(RELATIVE_PATH folder ${CMAKE_SOURCE_DIR} ${CMAKE_CURRENT_SOURCE_DIR})
  target_compile_definitions(${name} PRIVATE
    KVASIR_TESTDATA_DIR="${folder}/testdata" KVASIR_GOLDEN_DIR="tests/golden")
  add_test(NAME ${name} COMMAND ${name} WORKING_DIRECTORY ${CMAKE_SOURCE_DIR})
  set_property(GLOBAL APPEND PROPERTY KVASIR_TEST_PROGRAMS ${name})
endfunction()

# Writes test_programs.txt into the build folder, one "target path" a line: what tools/run_tests.py runs.
function(kvasir_write_test_list)
  get_property(programs GLOBAL PROPERTY KVASIR_TEST_PROGRAMS)
  set(lines "")
  foreach(program ${programs})
    string(APPEND lines "${program} $<TARGET_FILE:${program}>\n")
  endforeach()
  file(GENERATE OUTPUT ${CMAKE_BINARY_DIR}/test_programs.txt CONTENT "${lines}")
endfunction()

# kvasir_compile_folders(TARGET)
#
# Compiles all files of a folder as one, which takes a third of the time: headers are read and templates
# are instantiated once. File-local names must therefore be unique within a folder. The `clang` preset
# compiles each file by itself, so that a missing #include is found.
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
    set_property(SOURCE ${source} PROPERTY UNITY_GROUP ${group})
  endforeach()
  set_target_properties(${target} PROPERTIES UNITY_BUILD ON UNITY_BUILD_MODE GROUP)
endfunction()

# kvasir_plain_objects(MODULE SOURCE...): compiles these sources of a module without sanitizers. Builds with
# sanitizers take the objects from the release build, since they take a minute to compile.
function(kvasir_plain_objects module)
  set(name kvasir_plain_${module})
  get_target_property(sources kvasir_${module} SOURCES)
  list(REMOVE_ITEM sources ${ARGN})
  set_target_properties(kvasir_${module} PROPERTIES SOURCES "${sources}")
  if(NOT KVASIR_SANITIZE)
    add_library(${name} OBJECT ${ARGN})
    target_link_libraries(${name} PRIVATE kvasir_plain_flags)
    target_sources(kvasir_${module} PRIVATE $<TARGET_OBJECTS:${name}>)
    return()
  endif()
  set(objects ${ARGN})
  list(TRANSFORM objects REPLACE "^${CMAKE_CURRENT_SOURCE_DIR}"
       "${CMAKE_SOURCE_DIR}/build/release/src/${module}/CMakeFiles/${name}.dir")
  list(TRANSFORM objects APPEND .o)
  set_property(GLOBAL PROPERTY JOB_POOLS release_build=1)  # Two at once would write the same files.
  add_custom_target(${name} COMMAND ${CMAKE_SOURCE_DIR}/dev build release ${name}
    BYPRODUCTS ${objects} JOB_POOL release_build VERBATIM)
  add_dependencies(kvasir_${module} ${name})
  set_source_files_properties(${objects} PROPERTIES EXTERNAL_OBJECT ON GENERATED ON)
  target_sources(kvasir_${module} PRIVATE ${objects})
endfunction()
