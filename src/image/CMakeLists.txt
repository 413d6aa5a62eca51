# It has no threads.
kvasir_module(image DEPS base LIBS PkgConfig::IMAGES ${GIF_LIBRARY} WITHOUT tsan)
