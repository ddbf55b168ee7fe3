#!/bin/sh
# Cargo runs rustc through this script when `cargo xtask generate` compiles the probes. The script makes the object file
# independent of the machine and of the folders of the checkout, of cargo and of the toolchain.
set -eu

# Build scripts and procedural macros are not a part of the object file.
case " $* " in
*" --target bpfel-unknown-none "*) ;;
*) exec "$@" ;;
esac

# Cargo derives `-C metadata` from the host and from the path of each package that is outside the workspace, such as
# tracer-common and core. The value changes the names and the order of the symbols.
for argument; do
    shift
    case $argument in
    metadata=*) argument=metadata=$CARGO_PKG_NAME ;;
    esac
    set -- "$@" "$argument"
done

if [ -n "${CARGO_CRATE_NAME:-}" ]; then
    set -- "$@" "--remap-path-prefix=$CARGO_MANIFEST_DIR=/probes/$CARGO_PKG_NAME"
fi
exec "$@"
