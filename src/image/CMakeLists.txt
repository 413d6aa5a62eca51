kvasir_module(image PLAIN_IN_TSAN DEPS base LIBS PkgConfig::IMAGES ${GIF_LIBRARY})
# Only -O3 turns the loops over pixels into vector instructions.
if(NOT KVASIR_SANITIZE)
  target_compile_options(kvasir_image PRIVATE -O3)
endif()
