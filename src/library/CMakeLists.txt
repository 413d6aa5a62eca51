kvasir_module(library DEPS base io text kv store protocol
  LIBS PkgConfig::PUGIXML PkgConfig::SQLITE PkgConfig::UTF8PROC PkgConfig::ZIP)
kvasir_optimize(kvasir_library -O1)
