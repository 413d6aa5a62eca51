kvasir_module(route DEPS base http wire api LIBS PkgConfig::XXHASH)
