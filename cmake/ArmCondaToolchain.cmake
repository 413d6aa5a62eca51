# Builds for Linux on aarch64 on another machine, with the compiler and the C library that releases use. Those come from
# tools/arm_compiler.sh. The other libraries are Debian's, from tools/arm_sysroot.sh.
set(conda $ENV{HOME}/.cache/kvasir/arm_compiler)
set(debian $ENV{HOME}/.cache/kvasir/arm64)
set(CMAKE_SYSTEM_NAME Linux)
set(CMAKE_SYSTEM_PROCESSOR aarch64)
set(CMAKE_CXX_COMPILER ${conda}/bin/aarch64-conda-linux-gnu-g++)

# Debian's headers come last, so that those of its newer glibc do not hide the sysroot's. They still fill its
# gaps, so tests/arm/headers_test.py checks that Kvasir relies on none of them.
set(CMAKE_CXX_FLAGS_INIT "-idirafter ${debian}/usr/include/aarch64-linux-gnu -idirafter ${debian}/usr/include")
# Debian's libraries call functions that the sysroot's glibc lacks. They get these from Debian's when the program runs.
# Kvasir's own code may not call them. It needs the compiler's libstdc++, which is newer than Debian's.
execute_process(COMMAND ${CMAKE_CXX_COMPILER} -print-file-name=libstdc++.so OUTPUT_VARIABLE runtime)
cmake_path(GET runtime PARENT_PATH runtime)
set(CMAKE_EXE_LINKER_FLAGS_INIT "-Wl,--allow-shlib-undefined,-rpath,${runtime} ${CMAKE_CURRENT_LIST_DIR}/single_threaded.cc")

set(CMAKE_FIND_ROOT_PATH ${conda}/aarch64-conda-linux-gnu/sysroot ${debian})
set(CMAKE_LIBRARY_ARCHITECTURE aarch64-linux-gnu)
set(CMAKE_FIND_ROOT_PATH_MODE_PROGRAM NEVER)
set(CMAKE_FIND_ROOT_PATH_MODE_LIBRARY ONLY)
set(CMAKE_FIND_ROOT_PATH_MODE_PACKAGE ONLY)
set(ENV{PKG_CONFIG_SYSROOT_DIR} ${debian})
set(ENV{PKG_CONFIG_LIBDIR} ${debian}/usr/lib/aarch64-linux-gnu/pkgconfig:${debian}/usr/share/pkgconfig)
