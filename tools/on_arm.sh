#!/usr/bin/env bash
# on_arm.sh PROGRAM [ARGUMENT...]: runs a program of the preset `arm` or `arm_conda` on an emulated processor. That has
# all instructions that the kernels use, unless QEMU_CPU names another one, such as neoverse-n1.
export QEMU_CPU=${QEMU_CPU:-max,sve=off,sme=off}  # With these two, the C library would be emulated slowly.
exec qemu-aarch64 -L "$HOME/.cache/kvasir/arm64" "$@"
