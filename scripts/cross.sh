# shellcheck shell=sh
# Sourced by what builds for $target, maybe of another architecture than this machine's: installs what that takes, and tells cargo.
case "$target" in
    *-musl) ! command -v rustup >/dev/null 2>&1 || rustup target add "$target" >/dev/null 2>&1 ;;
esac
case "$target:$(uname -m)" in
    aarch64-*:x86_64)
        BUILD_ONLY=1 scripts/toolchain.sh "aarch64-linux-gnu-gcc:gcc-aarch64-linux-gnu libc6-dev-arm64-cross" >/dev/null
        # This C compiler has glibc's headers, by which SQLite would call open64 and the like, which musl does not have: file
        # offsets have 64 bits there in either case. Nor does musl have __memcpy_chk and the like, and Ubuntu's compiler enables
        # _FORTIFY_SOURCE by default.
        export CC_aarch64_unknown_linux_musl=aarch64-linux-gnu-gcc
        export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_MUSL_LINKER=rust-lld
        export CFLAGS_aarch64_unknown_linux_musl="-DSQLITE_DISABLE_LFS -U_FORTIFY_SOURCE"
        ;;
esac
