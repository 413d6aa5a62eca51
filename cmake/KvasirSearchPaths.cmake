# CMake also searches beside each folder of PATH. A library from an active conda environment would bring all of its
# headers, which hide the system's. So an environment counts only if it has the compiler, or CMAKE_PREFIX_PATH names it.
# Other prefixes, such as Homebrew's or that of another protoc, come after Debian's packages. So does /usr/local,
# and KvasirLocalHeaders.cmake makes the compiler agree.
if(EXISTS /var/lib/dpkg/status AND NOT KVASIR_CONDA AND NOT CMAKE_CROSSCOMPILING AND NOT DEFINED ENV{KVASIR_NO_PACKAGES})
  string(REPLACE ":" ";" named "$ENV{CMAKE_PREFIX_PATH}")
  list(APPEND CMAKE_PREFIX_PATH ${named} /usr)
  if(NOT KVASIR_PREFERS_SYSTEM)  # Later, a search would have replaced the help text that marks the user's settings.
    set(purges ON)
  endif()
  set(KVASIR_PREFERS_SYSTEM ON CACHE INTERNAL "")
  if(NOT ";${CMAKE_PREFIX_PATH};" MATCHES ";/usr/local/?;")  # A user who names it gets its libraries.
    set(KVASIR_SKIPS_USR_LOCAL ON)
  endif()
endif()

# pkg-config would search these folders before /usr. It still finds what only /usr/local has.
if(KVASIR_SKIPS_USR_LOCAL AND DEFINED ENV{PKG_CONFIG_PATH})
  string(REPLACE ":" ";" folders "$ENV{PKG_CONFIG_PATH}")
  list(FILTER folders EXCLUDE REGEX "^/usr/local/(lib|share)")
  list(JOIN folders ":" folders)
  set(ENV{PKG_CONFIG_PATH} "${folders}")
endif()

# Sets `prefix` to the unwanted environment in which the path lies, or to nothing.
function(kvasir_foreign_conda path)
  set(prefix "" PARENT_SCOPE)
  string(REPLACE ":" ";" wanted "$ENV{CMAKE_PREFIX_PATH};${CMAKE_PREFIX_PATH}")
  list(TRANSFORM wanted REPLACE "/$" "")
  while(path MATCHES "^/[^;]+$")
    if(IS_DIRECTORY "${path}/conda-meta")
      if(NOT path IN_LIST wanted)
        set(prefix "${path}" PARENT_SCOPE)
      endif()
      return()
    endif()
    string(REGEX REPLACE "/[^/]*$" "" path "${path}")
  endwhile()
endfunction()

string(REPLACE ":" ";" folders "$ENV{PATH}")
foreach(folder IN LISTS folders)
  kvasir_foreign_conda("${folder}")
  if(prefix)
    list(APPEND CMAKE_IGNORE_PREFIX_PATH "${prefix}")
    list(APPEND CMAKE_IGNORE_PATH "${prefix}" "${prefix}/bin")
  endif()
endforeach()

# An earlier run may have cached what it found there. What the user has set with -D stays, unless it is conda's.
get_cmake_property(cached CACHE_VARIABLES)
set(pkg_config_results ${cached})
list(FILTER pkg_config_results INCLUDE REGEX "^__pkg_config_checked_")
list(FILTER cached EXCLUDE REGEX "^(CMAKE|SKBUILD|kvasir|Python|PYTHON|CLANG)")
foreach(name IN LISTS cached)
  get_property(type CACHE "${name}" PROPERTY TYPE)
  if(type MATCHES "PATH$")
    kvasir_foreign_conda("${${name}}")
    get_property(help CACHE "${name}" PROPERTY HELPSTRING)
    set(is_passed_over OFF)
    if(KVASIR_SKIPS_USR_LOCAL AND name MATCHES "^pkgcfg_lib_" AND "${${name}}" MATCHES "^/usr/local/lib")
      set(is_passed_over ON)
    endif()
    if(prefix OR is_passed_over OR (purges AND "${${name}}" MATCHES "^/" AND NOT "${${name}}" MATCHES "^/usr/(bin|include|lib|share)"
                  AND NOT help MATCHES "command line" AND NOT name MATCHES "^KVASIR"))
      foreach(stale ${name} ${pkg_config_results})
        unset(${stale} CACHE)
      endforeach()
    endif()
  endif()
endforeach()
