# What `./dev` installs into build/conda where Debian's packages cannot be installed. It stands for the groups check,
# build, library, models, test, package and bench of debian_packages.txt, and for most of network. conda.sh adds Redis
# and etcd where it can. Major versions are pinned, so that a new one cannot break the first build.
channels:
  - conda-forge
dependencies:
  - gxx=16
  - sysroot_linux-64=2.28  # The oldest glibc on which the program runs. On Arm, `./dev` takes linux-aarch64.
  - clangxx=22
  - lld=22
  - cmake=4
  - ninja=1
  - ccache=4
  - pkg-config
  - python=3.12
  - pip
  - wheel
  - git

  # Libraries. Kvasir's packages bring these licences.
  - libabseil=20260526
  - fmt=12
  - nlohmann_json=3
  - cli11=2.3  # Later releases lay out the help differently, and drop empty values.
  - pcre2=10
  - libutf8proc=2
  - libedit=3
  - openssl=3
  - xxhash=0.8
  - libnuma=2
  - libsqlite=3
  - libpq=18
  - pugixml=1
  - libzip=1
  - zlib=1
  - zstd=1
  - libpng=1.6
  - libjpeg-turbo=3
  - libwebp-base=1
  - giflib=6
  - libcurl=8
  - libboost-devel=1.91
  - libgrpc=1.83
  - libprotobuf=7
  - ucx=1
  - katex=0.16

  - gtest=1
  - gmock=1
  - curl
  - jq
  - procps-ng
