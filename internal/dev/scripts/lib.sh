# shellcheck shell=bash
# Every script in this folder starts with this file. The tasks run them from the repository's root.
set -euo pipefail

fail() {
    echo "$*" >&2
    exit 1
}

# need MESSAGE PROGRAM… fails with the message unless all the programs are installed.
need() {
    local message=$1 program
    shift
    for program in "$@"; do
        command -v "$program" >/dev/null || fail "$message"
    done
}

# make_work NAME sets WORK to a temporary directory, which is removed when the script ends.
make_work() {
    WORK=$(mktemp -d -t "causeway-$1.XXXXXX")
    trap 'rm -rf "$WORK"' EXIT
}
