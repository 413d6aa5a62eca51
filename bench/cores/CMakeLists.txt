add_executable(virtual_team main.cc prediction.cc virtual_team.cc)
target_include_directories(virtual_team PRIVATE ${CMAKE_SOURCE_DIR})
target_link_libraries(virtual_team PRIVATE kvasir_model kvasir_hub)
kvasir_use_headers(virtual_team product)
kvasir_compile_folders(virtual_team)

# The linker redirects the methods of WorkerTeam that virtual_team.cc names.
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS virtual_team.cc)
file(STRINGS virtual_team.cc wraps REGEX "^KV_WRAP")
list(TRANSFORM wraps REPLACE "^KV_WRAP..([A-Za-z0-9_]+).*" "LINKER:--wrap=_ZN\\1")
target_link_options(virtual_team PRIVATE ${wraps})

foreach(name many_cpus slow_cpu)
  add_library(${name} MODULE ${name}.cc)
  target_link_libraries(${name} PRIVATE kvasir_plain_flags)
endforeach()
