# Entries of the CTest queue. CMake reads this file for the test programs, and CTest itself reads it for
# everything else (KvasirQueue.cmake). So it uses only the commands that both know.
get_filename_component(KVASIR_ROOT ${CMAKE_CURRENT_LIST_DIR} DIRECTORY)
# A test takes this many of CTest's slots, and a build takes one. tools/run_tests.py offers the slots of the tests that
# fit (tools/jobs.py), and three more. So builds never keep a test waiting. It also sets CMAKE_BUILD_PARALLEL_LEVEL.
set(KVASIR_TEST_SLOTS 4)
# Goes before a test program, and removes the user's variables. Scripts do that themselves.
set(KVASIR_PLAIN ${KVASIR_ROOT}/tools/plain_environment.py)

# kvasir_entry(NAME COMMAND word... [PROPERTIES name value...])
#
# The command runs in the top folder of the repository. The time limit ends a test that hangs.
function(kvasir_entry name)
  cmake_parse_arguments(PARSE_ARGV 1 ARG "" "" "COMMAND;PROPERTIES")
  add_test(${name} ${KVASIR_ROOT}/tools/leave_no_process.sh ${ARG_COMMAND})
  set_tests_properties(${name} PROPERTIES WORKING_DIRECTORY ${KVASIR_ROOT} TIMEOUT 900 PROCESSORS ${KVASIR_TEST_SLOTS})
  if(ARG_PROPERTIES)
    set_tests_properties(${name} PROPERTIES ${ARG_PROPERTIES})
  endif()
endfunction()

# kvasir_background_entry(NAME LOCK word...)
#
# A compiler or linter. At the lowest priority, it takes all processor time that the tests leave. Entries with the same
# lock run in turn: two runs of Ninja must never share a folder.
function(kvasir_background_entry name lock)
  kvasir_entry(${name} COMMAND ${KVASIR_ROOT}/tools/in_background.sh ${ARGN} PROPERTIES RESOURCE_LOCK ${lock} PROCESSORS 1 TIMEOUT 3600 COST 100)
endfunction()

# kvasir_build_entry(PRESET FOLDER TARGET): the fixture build/PRESET/TARGET.
function(kvasir_build_entry preset folder target)
  set(name build/${preset}/${target})
  kvasir_background_entry(${name} ${preset}_build cmake --build ${folder} --target ${target} -- --quiet)
  set_tests_properties(${name} PROPERTIES FIXTURES_SETUP ${name})
  if(KVASIR_SANITIZE)  # It takes parts of the release build: see PLAIN_IN_TSAN and kvasir_plain_objects().
    set_tests_properties(${name} PROPERTIES FIXTURES_REQUIRED build/release/kvasir)
  endif()
endfunction()
