kvasir_module(route DEPS base http store wire protocol door LIBS PkgConfig::XXHASH)
kvasir_cold_unit(children/* clears.* model_lists.* request_lists.*)
