# The steps of KvasirInstall.cmake that run while installing. It sets KVASIR_PROGRAM, the program in the build
# folder, KVASIR_DATA, the folder `share`, KVASIR_CONDA, and KVASIR_PAGE_PACKAGES, which a build with conda
# takes from Debian.
cmake_policy(VERSION 3.25)

# kvasir_install_text(PATH TEXT). PATH is absolute, or relative to the prefix.
function(kvasir_install_text path text)
  cmake_path(ABSOLUTE_PATH path BASE_DIRECTORY "${CMAKE_INSTALL_PREFIX}/")
  message(STATUS "Installing: $ENV{DESTDIR}${path}")
  file(WRITE "$ENV{DESTDIR}${path}" "${text}")
  file(CHMOD "$ENV{DESTDIR}${path}" PERMISSIONS OWNER_READ OWNER_WRITE GROUP_READ WORLD_READ)
endfunction()

function(kvasir_install_output path)
  execute_process(COMMAND "${KVASIR_PROGRAM}" ${ARGN} --config /dev/null OUTPUT_VARIABLE text
    COMMAND_ERROR_IS_FATAL ANY)
  kvasir_install_text("${KVASIR_DATA}/${path}" "${text}")
endfunction()

function(kvasir_install_manuals)
  kvasir_install_output(man/man1/kvasir.1 manual)
  kvasir_install_output(bash-completion/completions/kvasir completion bash)
  kvasir_install_output(zsh/site-functions/_kvasir completion zsh)
  kvasir_install_output(zsh/vendor-completions/_kvasir completion zsh)  # Where Debian looks below /usr.
endfunction()

# The paths of the shared libraries that the program loads. glibc must be the system's own.
function(kvasir_loaded_libraries result)
  execute_process(COMMAND ldd "${KVASIR_PROGRAM}" OUTPUT_VARIABLE listing COMMAND_ERROR_IS_FATAL ANY)
  string(REGEX MATCHALL "=> /[^ ]+" paths "${listing}")
  list(TRANSFORM paths REPLACE "^=> " "")
  list(FILTER paths EXCLUDE REGEX "/(ld-linux[^/]*|lib(c|m|dl|rt|pthread|resolv|util|anl)\\.so[^/]*)$")
  set(${result} ${paths} PARENT_SCOPE)
endfunction()

function(kvasir_install_libraries)
  kvasir_loaded_libraries(paths)
  foreach(path ${paths})
    cmake_path(GET path FILENAME name)
    file(REAL_PATH ${path} real)
    file(INSTALL ${real} DESTINATION "${CMAKE_INSTALL_PREFIX}/lib/kvasir" RENAME ${name})
  endforeach()
  if(KVASIR_CONDA)  # Nothing may point to the environment's folder, which on another machine may be anybody's.
    execute_process(COMMAND "${CMAKE_CURRENT_FUNCTION_LIST_DIR}/../tools/conda_relocate.py" "${KVASIR_CONDA}"
      "$ENV{DESTDIR}${CMAKE_INSTALL_PREFIX}/lib/kvasir" COMMAND_ERROR_IS_FATAL ANY)
    file(RPATH_SET FILE "$ENV{DESTDIR}${CMAKE_INSTALL_PREFIX}/bin/kvasir" NEW_RPATH "$ORIGIN/../lib/kvasir")
  endif()
endfunction()

# kvasir_install_licenses(INDEX PACKAGE...): Debian's licence files of these packages and the common texts to which
# they refer. INDEX.txt says which versions they are, and so where their sources can be had.
function(kvasir_install_licenses index)
  set(folder "${KVASIR_DATA}/doc/kvasir/licenses")
  execute_process(COMMAND dpkg-query -W -f "\${Package}\t\${source:Package}\t\${source:Version}\n" ${ARGN}
    OUTPUT_VARIABLE versions COMMAND_ERROR_IS_FATAL ANY)
  cmake_host_system_information(RESULT system QUERY DISTRIB_PRETTY_NAME)
  kvasir_install_text("${folder}/${index}.txt" "These packages of ${system} are contained in Kvasir.
PACKAGE.txt has the licence of each. `apt-get source SOURCE=VERSION` fetches its source.

PACKAGE\tSOURCE\tVERSION\n${versions}")
  set(common "")
  foreach(package ${ARGN})
    string(REGEX REPLACE ":.*" "" package ${package})
    file(READ /usr/share/doc/${package}/copyright text)
    kvasir_install_text("${folder}/${package}.txt" "${text}")
    string(REGEX MATCHALL "common-licenses/[A-Za-z0-9.-]*[A-Za-z0-9]" named "${text}")
    list(APPEND common ${named})
  endforeach()
  list(REMOVE_DUPLICATES common)
  foreach(name ${common})
    if(EXISTS /usr/share/${name})
      file(READ /usr/share/${name} text)
      kvasir_install_text("${folder}/${name}" "${text}")
    endif()
  endforeach()
endfunction()

function(kvasir_install_conda_licenses)
  set(folder "${KVASIR_DATA}/doc/kvasir/licenses")
  cmake_path(ABSOLUTE_PATH folder BASE_DIRECTORY "${CMAKE_INSTALL_PREFIX}/")
  execute_process(COMMAND "${CMAKE_CURRENT_FUNCTION_LIST_DIR}/../tools/conda_licenses.py" "${KVASIR_CONDA}"
    "$ENV{DESTDIR}${folder}" ${ARGN} COMMAND_ERROR_IS_FATAL ANY)
endfunction()

# The group `library` of tools/debian_packages.txt: headers and scripts become part of the program.
function(kvasir_install_licenses_of_program)
  if(KVASIR_CONDA)
    kvasir_install_conda_licenses()
    if(KVASIR_PAGE_PACKAGES)
      kvasir_install_licenses(PAGE ${KVASIR_PAGE_PACKAGES})
    endif()
    return()
  endif()
  execute_process(COMMAND "${CMAKE_CURRENT_FUNCTION_LIST_DIR}/../tools/packages.sh" installed library
    OUTPUT_VARIABLE listing ERROR_QUIET)
  string(REGEX MATCHALL "[^\n]+" packages "${listing}")
  if(packages)
    kvasir_install_licenses(PROGRAM ${packages})
    set(unpacked "${CMAKE_CURRENT_FUNCTION_LIST_DIR}/../build/boost/usr/share/doc/libboost1.81-dev/copyright")
    if(EXISTS "${unpacked}")
      file(READ "${unpacked}" text)
      kvasir_install_text("${KVASIR_DATA}/doc/kvasir/licenses/libboost1.81-dev.txt" "${text}")
    endif()
  else()
    message(WARNING "The libraries are not Debian's or Ubuntu's, so their licences are not installed.")
  endif()
endfunction()

function(kvasir_install_licenses_of_libraries)
  kvasir_loaded_libraries(paths)
  if(KVASIR_CONDA)
    kvasir_install_conda_licenses(${paths})
    return()
  endif()
  # dpkg knows a file either below /lib or below /usr/lib. Asking for both names is much faster than a pattern.
  list(TRANSFORM paths REPLACE "^/usr/" "/")
  list(TRANSFORM paths PREPEND /usr OUTPUT_VARIABLE usr_paths)
  execute_process(COMMAND dpkg-query -S ${paths} ${usr_paths} OUTPUT_VARIABLE listing ERROR_QUIET)
  foreach(path ${paths})
    string(FIND "${listing}" "${path}\n" found)
    if(found EQUAL -1)
      message(FATAL_ERROR "${path} belongs to no package of the system, so its licence is unknown.")
    endif()
  endforeach()
  string(REGEX MATCHALL "[^\n ]+: " packages "${listing}")
  list(TRANSFORM packages REPLACE ": $" "")
  list(REMOVE_DUPLICATES packages)
  kvasir_install_licenses(LIBRARIES ${packages})
endfunction()
