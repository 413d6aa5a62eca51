#!/usr/bin/env bash
# image_converters.sh ROOT: puts conda-forge's mutool and pandoc into ROOT/opt/converters, for the Containerfile.
# Of their packages, which take over a gigabyte, it copies the two programs, the libraries that they load, and the licences.
set -euo pipefail

target=$1/opt/converters
# Libraries remember this path, so in the image it must be one that only root can create.
environment=/opt/kvasir-converters-build
micromamba create --yes --quiet --prefix "$environment" --channel conda-forge 'mupdf>=1.27' 'pandoc>=3.12'
programs=("$environment/bin/mutool" "$environment/bin/pandoc")
mapfile -t libraries < <(ldd "$environment/bin/mutool" | grep -o "$environment/[^ ]*")
install -D -t "$target/bin" "${programs[@]}"
install -D -m 644 -t "$target/lib" "${libraries[@]}"
"$environment/bin/python" "$(dirname "$0")/conda_licenses.py" "$environment" "$target/licenses" "${programs[@]}" "${libraries[@]}"
rm -r "$environment"
