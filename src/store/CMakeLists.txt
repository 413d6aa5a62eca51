# The cases that are left out run the same code as others, on a large input.
# The simulation tries fewer seeds if it is compiled with a sanitizer.
kvasir_module(store ONE_UNIT SANITIZE_TESTS DEPS base io kv LIBS OpenSSL::SSL OpenSSL::Crypto PkgConfig::XXHASH PkgConfig::SQLITE
  PkgConfig::PQ absl::btree ${CMAKE_DL_LIBS}
  RELEASE_ONLY Placement.GivesEachNodeItsShareWhateverTheirOrder Records.OnlyTheKeyWithTheMostTombstonesLosesAny
  TombstonesTest.TheWritesOfGatewaysDisplaceNoClear TombstonesTest.AFullWindowHasTheStatedSize)
kvasir_separate_unit(node redis)
kvasir_separate_unit(records postgres repair import)
kvasir_optimize_folders(-O1 records)
