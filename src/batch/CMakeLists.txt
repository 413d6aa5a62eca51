# tests/e2e/batch_test.py tests the files and the threads.
kvasir_module(batch ONE_UNIT WITHOUT asan tsan DEPS base io http text wire protocol route LIBS PkgConfig::XXHASH)
