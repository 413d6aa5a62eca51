# What `cmake --install` and the packages contain. The components:
#   program      the program, documents, man page, completions, and the licences of what is compiled in
#   units        the units of systemd
#   libraries    the shared libraries that the program loads, except those of glibc
#   licenses     the licences of these libraries
# The last two are installed only when they are named. The tarball and the .deb have all four.
# lib/kvasir is searched before the system's folders. DT_RPATH, unlike DT_RUNPATH, also holds for the libraries
# that libraries load, so these are copied unchanged.
set_target_properties(kvasir PROPERTIES INSTALL_RPATH $ORIGIN/../lib/kvasir)
if(NOT CMAKE_CROSSCOMPILING)
  # Otherwise CMake reserves room for that path with empty entries, and each of them means the current folder.
  set_target_properties(kvasir PROPERTIES BUILD_WITH_INSTALL_RPATH ON)
endif()
target_link_options(kvasir PRIVATE LINKER:--disable-new-dtags)

set(docs ${CMAKE_INSTALL_DATADIR}/doc/kvasir)
install(TARGETS kvasir RUNTIME DESTINATION bin COMPONENT program)
install(FILES README.md CHANGELOG.md CONTRIBUTING.md SECURITY.md LICENSE DESTINATION ${docs} COMPONENT program)
install(FILES LICENSE DESTINATION ${docs} RENAME copyright COMPONENT program)  # Where Debian looks.
install(DIRECTORY docs DESTINATION ${docs} COMPONENT program)
install(DIRECTORY packaging/kubernetes packaging/monitoring DESTINATION ${docs}/packaging COMPONENT program)
install(FILES packaging/kvasir.service packaging/kvasir-node.service packaging/kvasir-router.service
  packaging/kvasir-gateway.service packaging/kvasir-stage.service DESTINATION lib/systemd/system COMPONENT units)

set(steps "include(\"${CMAKE_SOURCE_DIR}/cmake/InstallSteps.cmake\")
  set(KVASIR_PROGRAM \"$<TARGET_FILE:kvasir>\")
  set(KVASIR_CONDA \"${KVASIR_CONDA}\")
  set(KVASIR_PAGE_PACKAGES \"${KVASIR_PAGE_PACKAGES}\")
  set(KVASIR_DATA \"${CMAKE_INSTALL_DATADIR}\")\n")
if(NOT CMAKE_CROSSCOMPILING)  # These steps run the program.
  install(CODE "${steps} kvasir_install_manuals()" COMPONENT program)
  install(CODE "${steps} kvasir_install_libraries()" COMPONENT libraries EXCLUDE_FROM_ALL)
  install(CODE "${steps} kvasir_install_licenses_of_libraries()" COMPONENT licenses EXCLUDE_FROM_ALL)
endif()
install(CODE "${steps} kvasir_install_licenses_of_program()" COMPONENT program)

set(CPACK_GENERATOR TGZ DEB)
set(CPACK_INSTALL_CMAKE_PROJECTS "")
foreach(component program units libraries licenses)
  list(APPEND CPACK_INSTALL_CMAKE_PROJECTS ${CMAKE_BINARY_DIR} kvasir ${component} /)
endforeach()
set(CPACK_MONOLITHIC_INSTALL ON)
set(CPACK_STRIP_FILES ON)
set(CPACK_PACKAGE_FILE_NAME kvasir-${PROJECT_VERSION}-linux-${CMAKE_SYSTEM_PROCESSOR})
set(CPACK_PACKAGE_CONTACT "The Kvasir project")
set(CPACK_PACKAGE_DESCRIPTION_SUMMARY "inference server for language models that reuses its KV cache")
set(CPACK_DEBIAN_PACKAGE_DESCRIPTION "Kvasir serves the APIs of OpenAI and Anthropic. It keeps the model's keys and
values, and reuses them across requests, restarts and machines.")
set(CPACK_DEBIAN_FILE_NAME DEB-DEFAULT)
set(CPACK_DEBIAN_PACKAGE_SECTION science)
# The libraries are inside, because their packages have other names in each release of Debian and Ubuntu.
if(KVASIR_CONDA)
  file(GLOB glibc RELATIVE ${KVASIR_CONDA}/conda-meta ${KVASIR_CONDA}/conda-meta/sysroot_linux-*)
else()
  execute_process(COMMAND getconf GNU_LIBC_VERSION OUTPUT_VARIABLE glibc ERROR_QUIET)
endif()
string(REGEX MATCH "2\\.[0-9]+" glibc "${glibc}")
# CPack would ask dpkg, which other systems lack.
set(CPACK_DEBIAN_PACKAGE_ARCHITECTURE arm64)
if(CMAKE_SYSTEM_PROCESSOR STREQUAL "x86_64")
  set(CPACK_DEBIAN_PACKAGE_ARCHITECTURE amd64)
endif()
set(CPACK_DEBIAN_PACKAGE_DEPENDS "libc6 (>= ${glibc})")
set(CPACK_DEBIAN_PACKAGE_RECOMMENDS "ca-certificates, mupdf-tools, pandoc")
set(CPACK_DEBIAN_PACKAGE_SUGGESTS libucx0)
include(CPack)
