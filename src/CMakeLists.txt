# In the order of the layers (docs/dev/ARCHITECTURE.md): a module depends only on modules above it here.
foreach(module base io http kernels gpu gguf text image kv store bucket gateway cluster model hub catalog request engine stages wire protocol
    library door api route batch server sim)
  if(EXISTS ${CMAKE_CURRENT_SOURCE_DIR}/${module}/CMakeLists.txt)
    add_subdirectory(${module})
  endif()
endforeach()
