# Entries of the CTest queue. CMake reads this file for the test programs, and CTest itself reads it for
# everything else (KvasirQueue.cmake). So it uses only the commands that both know.
get_filename_component(KVASIR_ROOT ${CMAKE_CURRENT_LIST_DIR} DIRECTORY)
cmake_host_system_information(RESULT KVASIR_CORES QUERY NUMBER_OF_LOGICAL_CORES)

# kvasir_entry(NAME COMMAND word... [PROPERTIES name value...])
#
# The command runs in the top folder of the repository. The time limit ends a test that hangs.
function(kvasir_entry name)
  cmake_parse_arguments(PARSE_ARGV 1 ARG "" "" "COMMAND;PROPERTIES")
  add_test(${name} ${KVASIR_ROOT}/tools/leave_no_process.sh ${ARG_COMMAND})
  set_tests_properties(${name} PROPERTIES WORKING_DIRECTORY ${KVASIR_ROOT} TIMEOUT 900)
  if(ARG_PROPERTIES)
    set_tests_properties(${name} PROPERTIES ${ARG_PROPERTIES})
  endif()
endfunction()

# kvasir_build_entry(PRESET FOLDER TARGET)
#
# The fixture build/PRESET/TARGET. A build takes one place in the queue, and at the lowest priority all
# processor time that the test beside it leaves. Two runs of Ninja must never share a folder.
function(kvasir_build_entry preset folder target)
  set(name build/${preset}/${target})
  kvasir_entry(${name} COMMAND nice -n 19 ninja -C ${folder} --quiet -j ${KVASIR_CORES} ${target}
    PROPERTIES FIXTURES_SETUP ${name} TIMEOUT 3600 COST 100)
  if(KVASIR_SANITIZE)
    # After the release build, ccache has the objects of kvasir_plain_objects().
    set_tests_properties(${name} PROPERTIES RESOURCE_LOCK sanitized_build DEPENDS build/release/kvasir)
  else()
    set_tests_properties(${name} PROPERTIES RESOURCE_LOCK ${preset}_build)
  endif()
endfunction()
