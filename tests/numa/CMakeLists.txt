# The tools of the emulated machine. two_nodes_test.py builds them.
add_library(watch_pages MODULE EXCLUDE_FROM_ALL watch_pages.cc)
add_executable(forbid_policies EXCLUDE_FROM_ALL forbid_policies.cc)
foreach(tool watch_pages forbid_policies)
  target_link_libraries(${tool} PRIVATE kvasir_plain_flags)
endforeach()
