kvasir_module(door DEPS base io http kv wire request protocol)
kvasir_optimize(kvasir_door -O1)

# The page that people see at GET /.
file(GLOB page_files CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/page/*)

# Its libraries come from the system's packages, joined into one file. A language follows those that it extends.
find_file(KVASIR_MARKED marked.umd.min.js PATHS /usr/share/javascript/marked REQUIRED)
find_path(KVASIR_PRISM prism-core.min.js PATHS /usr/share/nodejs/prismjs/components REQUIRED)
file(READ ${KVASIR_MARKED} libraries)
foreach(part core markup css clike javascript typescript c cpp csharp java go rust python ruby bash sql json yaml
    toml diff docker makefile)
  file(READ ${KVASIR_PRISM}/prism-${part}.min.js text)
  string(APPEND libraries "\n;${text}")
endforeach()
set(libraries_file ${CMAKE_CURRENT_BINARY_DIR}/libraries.js)
file(WRITE ${libraries_file}.new "${libraries}")
file(COPY_FILE ${libraries_file}.new ${libraries_file} ONLY_IF_DIFFERENT)
list(APPEND page_files ${libraries_file})

# The page loads these only for a PDF or a formula.
find_path(KVASIR_PDF_JS pdf.worker.js PATHS /usr/share/javascript/pdf/build REQUIRED)
find_path(KVASIR_KATEX katex.min.css PATHS /usr/share/javascript/katex REQUIRED)
find_path(KVASIR_KATEX_FONTS KaTeX_Main-Regular.woff2 PATHS ${KVASIR_KATEX}/fonts REQUIRED)
file(GLOB fonts ${KVASIR_KATEX_FONTS}/*.woff2)
list(APPEND page_files ${KVASIR_PDF_JS}/pdf.js ${KVASIR_PDF_JS}/pdf.worker.js ${KVASIR_KATEX}/katex.js
  ${KVASIR_KATEX}/katex.min.css ${fonts})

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
