kvasir_module(image PLAIN_IN_TSAN DEPS base LIBS PkgConfig::IMAGES ${GIF_LIBRARY})
# Only -O3 turns the loops over pixels into vector instructions.
if(NOT KVASIR_SANITIZE)
  target_compile_options(kvasir_image PRIVATE -O3)
  # g++ 12 crashes at -O3 on headers that were precompiled at -O1, as in the preset `arm`.
  set_target_properties(kvasir_image PROPERTIES DISABLE_PRECOMPILE_HEADERS ON)
endif()
