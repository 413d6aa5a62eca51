// What the thread sanitizer checks in the tests of this module.
//
// Debian's gRPC is not instrumented, and the sanitizer does not see its locks. It would see two kinds
// of gRPC's accesses all the same, and report thousands of races: calls such as memcpy and free, and
// this program's instrumented copies of templates that gRPC uses too. The option below hides the
// first kind. CMakeLists.txt keeps the copies from gRPC. Every load and store in Kvasir's own code is
// still checked, also on gRPC's threads. A race between two calls of the C library is not found.
#ifdef __SANITIZE_THREAD__
extern "C" const char* __tsan_default_options() { return "ignore_interceptors_accesses=1"; }
#endif
