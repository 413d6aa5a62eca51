find_package(ZLIB REQUIRED)
# conda-forge has GNU libiconv, whose header hides that of glibc.
kvasir_module(io DEPS base LIBS CURL::libcurl OpenSSL::SSL OpenSSL::Crypto ZLIB::ZLIB resolv $<$<BOOL:${KVASIR_CONDA}>:iconv>)
kvasir_optimize(kvasir_io -O1)
