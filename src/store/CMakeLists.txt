# The case that is left out runs the same code as others, on a large input.
kvasir_module(store ONE_UNIT DEPS base io kv LIBS OpenSSL::SSL OpenSSL::Crypto PkgConfig::XXHASH PkgConfig::SQLITE
  RELEASE_ONLY Placement.GivesEachNodeItsShareWhateverTheirOrder)
