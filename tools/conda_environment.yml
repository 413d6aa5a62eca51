# What `./dev` installs into build/conda where Debian's packages cannot be installed. It stands for the groups check,
# build, library, models, test, package, bench, redis and etcd of debian_packages.txt, and for most of network.
channels:
  - conda-forge
dependencies:
  - gxx=16
  - sysroot_linux-64=2.28  # The oldest glibc on which the program runs. On Arm, `./dev` takes linux-aarch64.
  - clangxx=22
  - lld=22
  - cmake
  - ninja
  - ccache
  - pkg-config
  - python=3.12
  - pip
  - wheel
  - git

  # Libraries. Kvasir's packages bring these licences.
  - libabseil
  - fmt
  - nlohmann_json
  - cli11=2.3  # Later releases lay out the help differently, and drop empty values.
  - pcre2
  - libutf8proc
  - libedit
  - openssl
  - xxhash
  - libnuma
  - libsqlite
  - libpq
  - pugixml
  - zlib
  - zstd
  - libpng
  - libjpeg-turbo
  - libwebp-base
  - giflib
  - libcurl
  - libboost-devel=1.91
  - libgrpc=1.83
  - libprotobuf
  - ucx
  - katex

  - gtest
  - gmock
  - benchmark
  - redis-server
  - etcd
  - curl
  - jq
  - procps-ng
