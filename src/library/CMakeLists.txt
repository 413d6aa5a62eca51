kvasir_module(library ONE_UNIT DEPS base io text kv store protocol LIBS PkgConfig::SQLITE PkgConfig::UTF8PROC)
kvasir_optimize(kvasir_library -O1)
