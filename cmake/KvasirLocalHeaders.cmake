# CMake takes Debian's libraries first (KvasirSearchPaths.cmake), but the compiler searches /usr/local/include before
# /usr/include. A library that is in both places would be compiled against one version and linked with the other, which
# fails only at the end of the build. Following the compiler is no remedy: the local copy may be too old, may have only
# headers, or may be an Abseil that Debian's gRPC was not built for.
#
# `-isystem /usr/include` breaks libstdc++'s #include_next. So the compiler gets folders with links to just those of
# Debian's headers that /usr/local/include would hide. Include this file after all searches for libraries,
# and after all targets.

# Sets `result` to whether CMake has taken the library of this header or folder from /usr/local, as with -Dfmt_DIR.
function(kvasir_is_from_usr_local header result)
  set(${result} OFF PARENT_SCOPE)
  get_filename_component(library "${header}" NAME_WE)
  string(TOLOWER "${library}" library)
  get_cmake_property(cached CACHE_VARIABLES)
  foreach(name IN LISTS cached)
    string(TOLOWER "${name}" lower)
    if((lower STREQUAL "${library}_dir" OR lower STREQUAL "${library}_include_dir") AND "${${name}}" MATCHES "^/usr/local/")
      set(${result} ON PARENT_SCOPE)
    endif()
  endforeach()
endfunction()

# Gives a compile option to every target in and below the source folder, also to those that take none of our flags.
function(kvasir_add_option_below folder option)
  get_directory_property(targets DIRECTORY "${folder}" BUILDSYSTEM_TARGETS)
  set_property(TARGET ${targets} APPEND PROPERTY COMPILE_OPTIONS "${option}")
  get_directory_property(subfolders DIRECTORY "${folder}" SUBDIRECTORIES)
  foreach(subfolder IN LISTS subfolders)
    kvasir_add_option_below("${subfolder}" "${option}")
  endforeach()
endfunction()

# Fills the folder `links` with links to the entries of `system` that /usr/local/include hides.
function(kvasir_unhide_headers system links)
  file(REMOVE_RECURSE ${links})
  file(GLOB local_headers RELATIVE /usr/local/include CONFIGURE_DEPENDS /usr/local/include/*)
  foreach(header IN LISTS local_headers)
    if(NOT EXISTS "${system}/${header}")
      continue()
    endif()
    kvasir_is_from_usr_local("${header}" is_wanted)
    if(NOT is_wanted)
      file(MAKE_DIRECTORY ${links})
      file(CREATE_LINK "${system}/${header}" "${links}/${header}" SYMBOLIC)
    endif()
  endforeach()
  if(EXISTS ${links})
    # An option follows all include directories, so libraries from other prefixes keep their own headers.
    kvasir_add_option_below("${CMAKE_SOURCE_DIR}" "SHELL:-isystem \"${links}\"")
  endif()
endfunction()

if(KVASIR_SKIPS_USR_LOCAL)
  kvasir_unhide_headers(/usr/include/${CMAKE_LIBRARY_ARCHITECTURE} ${CMAKE_BINARY_DIR}/system_headers/architecture)
  kvasir_unhide_headers(/usr/include ${CMAKE_BINARY_DIR}/system_headers/common)
endif()
