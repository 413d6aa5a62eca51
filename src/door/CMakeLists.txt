kvasir_module(door DEPS base io http kv wire request protocol)
kvasir_optimize(kvasir_door -O1)

# The page that people see at GET /.
file(GLOB page_files CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/page/*)

# Its libraries come from the system's packages. conda-forge lacks some, and the page works without any.
set(need REQUIRED)
if(KVASIR_CONDA)
  set(need "")
endif()
find_file(KVASIR_MARKED marked.umd.min.js PATHS /usr/share/javascript/marked ${need})
find_path(KVASIR_PRISM prism-core.min.js PATHS /usr/share/nodejs/prismjs/components ${need})
find_path(KVASIR_PDF_JS pdf.worker.js PATHS /usr/share/javascript/pdf/build ${need})
find_path(KVASIR_KATEX katex.min.css PATHS /usr/share/javascript/katex ${need})
find_path(KVASIR_KATEX_FONTS KaTeX_Main-Regular.woff2 PATHS ${KVASIR_KATEX}/fonts NO_CMAKE_FIND_ROOT_PATH ${need})

# marked and Prism are joined into one file. A language follows those that it extends.
set(libraries "")
set(missing "")
if(KVASIR_MARKED)
  file(READ ${KVASIR_MARKED} libraries)
else()
  list(APPEND missing marked)
endif()
if(KVASIR_PRISM)
  foreach(part core markup css clike javascript typescript c cpp csharp java go rust python ruby bash sql json yaml
      toml diff docker makefile)
    file(READ ${KVASIR_PRISM}/prism-${part}.min.js text)
    string(APPEND libraries "\n;${text}")
  endforeach()
else()
  list(APPEND missing Prism)
endif()

# The page loads the others only for a formula or a PDF.
if(KVASIR_KATEX AND KVASIR_KATEX_FONTS)
  file(GLOB fonts ${KVASIR_KATEX_FONTS}/*.woff2)
  list(APPEND page_files ${KVASIR_KATEX}/katex.js ${KVASIR_KATEX}/katex.min.css ${fonts})
else()
  list(APPEND missing KaTeX)
endif()
if(KVASIR_PDF_JS)
  list(APPEND page_files ${KVASIR_PDF_JS}/pdf.js ${KVASIR_PDF_JS}/pdf.worker.js)
else()
  list(APPEND missing pdf.js)
endif()

# The file's last line tells the page what is missing (page/optional.js).
list(JOIN missing " " missing)
if(missing)
  message(STATUS "The chat page is built without: ${missing}")
endif()
set(libraries_file ${CMAKE_CURRENT_BINARY_DIR}/libraries.js)
file(WRITE ${libraries_file}.new "${libraries}\n;var missingLibraries = '${missing}';\n")
file(COPY_FILE ${libraries_file}.new ${libraries_file} ONLY_IF_DIFFERENT)
list(APPEND page_files ${libraries_file})

set(page_output ${CMAKE_CURRENT_BINARY_DIR}/page_files.inc)
add_custom_command(
  OUTPUT ${page_output}
  COMMAND ${CMAKE_COMMAND} -D OUTPUT=${page_output} -P ${CMAKE_SOURCE_DIR}/cmake/EmbedFiles.cmake ${page_files}
  DEPENDS ${page_files} ${CMAKE_SOURCE_DIR}/cmake/EmbedFiles.cmake VERBATIM)
# By itself, so that a change of the page does not compile the whole folder again.
set_source_files_properties(${CMAKE_CURRENT_SOURCE_DIR}/page.cc PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON
  COMPILE_OPTIONS $<$<CXX_COMPILER_ID:GNU>:-Wno-bidi-chars>)  # pdf.js has a table of such characters.
target_sources(kvasir_door PRIVATE ${page_output})
target_include_directories(kvasir_door PRIVATE ${CMAKE_CURRENT_BINARY_DIR})
