// ArmCondaToolchain.cmake links this file. libstdc++ reads this flag wherever it finds
// <sys/single_threaded.h>, which Debian's headers have, but glibc defines it only from 2.32 on.
// With 0, reference counts are always atomic, as they are in releases.
extern "C" {
// NOLINTNEXTLINE(*-reserved-identifier): glibc chose the name.
__attribute__((visibility("hidden"))) char __libc_single_threaded = 0;
}
