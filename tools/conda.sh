#!/usr/bin/env bash
# conda.sh: installs tools/conda_environment.yml into build/conda/environment, unless it is there already.
# build/conda/complete then holds the folder and the list, because an environment cannot be moved.
set -euo pipefail

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
folder=$ROOT/build/conda
wanted=$(echo "# $folder" && cat "$ROOT/tools/conda_environment.yml")
machine=$(uname -m)
[[ $machine == x86_64 ]] || wanted=${wanted//linux-64/linux-$machine}
is_complete() { [[ -f $folder/complete && $(<"$folder/complete") == "$wanted" ]]; }
is_complete && exit
[[ ! -s $folder/complete ]] || echo "dev: the checkout has moved, or its list of conda-forge's packages has changed" >&2

# Once a shell has been set up for them, these names are functions, and the variables have the programs.
installer=""
for name in micromamba mamba "${MAMBA_EXE:-}" conda "${CONDA_EXE:-}"; do
  installer=$(type -P -- "$name") && break
done
if [[ -z $installer ]]; then
  cat >&2 <<'END'
dev: installing conda-forge's packages needs micromamba, mamba or conda, and none of them is in PATH.
  micromamba is one file, and needs no root. Your system may have it as a package or a module, and
  https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html has the download.
  If you have the compiler and the libraries from elsewhere, set KVASIR_NO_PACKAGES=1.
END
  exit 1
fi
if [[ $ROOT == *[[:space:]]* ]]; then
  echo "dev: conda-forge's compiler does not work below '$ROOT'; move the checkout to a path without spaces" >&2
  exit 1
fi

mkdir -p "$folder"
exec 9>"$folder/lock"
flock -n 9 || { echo "dev: waiting for another ./dev, which installs into build/conda" >&2 && flock 9; }
is_complete && exit
[[ ! -f $folder/complete ]] || : >"$folder/complete"  # The checkout stays with conda-forge, also after a failure.
rm -rf "$folder/environment"
echo "$wanted" >"$folder/environment.yml"
echo "dev: installing about 600 MB from conda-forge with ${installer##*/}; build/conda/install.log shows the progress" >&2
# The unpacked packages stay: the environment has hard links to their files, and `./dev package` needs their licences.
export CONDA_PKGS_DIRS=$folder/packages CONDA_CHANNELS=conda-forge CONDA_ALWAYS_YES=true MAMBA_ALWAYS_YES=true
if ! "$installer" env create \
  --prefix "$folder/environment" --file "$folder/environment.yml" </dev/null >"$folder/install.log" 2>&1; then
  tail -n 30 "$folder/install.log" >&2
  echo "dev: ${installer##*/} failed; build/conda/install.log has all that it said. Repeat the command to try again" >&2
  exit 1
fi
# Only tests and `./dev cluster` need these, and conda-forge lacks them for some processors.
for server in redis-server etcd; do
  "$installer" install --prefix "$folder/environment" --freeze-installed "$server" </dev/null >>"$folder/install.log" 2>&1 ||
    echo "dev: $server is not installed, so its tests will be skipped; build/conda/install.log says why" >&2
done
rm -rf "$folder/packages/cache"
rm -f "$folder"/packages/{,*/*/*/*/}*.{conda,tar.bz2}
echo "$wanted" >"$folder/complete"
