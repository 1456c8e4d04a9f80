#!/usr/bin/env bash
# Runs the linters of the Go code, the shell scripts and the documentation site's Python.
source internal/dev/scripts/lib.sh

need "shellcheck is missing: apt-get install shellcheck" shellcheck
shellcheck --external-sources .ci/run internal/dev/scripts/*.sh internal/dev/scripts/bench/*.sh

need "flake8 or mypy is missing: apt-get install flake8 mypy python3-typeshed" flake8 mypy
flake8 --max-line-length 120 docs/site
# Debian's MkDocs and its libraries come without type information.
mypy --cache-dir /dev/null --disallow-untyped-defs --ignore-missing-imports --follow-imports skip docs/site

go run ./internal/dev/cmd/restyle .
go vet -tags machine,promises,disable_pgv ./...
go vet -tags image,disable_pgv ./cmd/clustermesh ./cmd/clustermesh/internal/testbedcmd
go run honnef.co/go/tools/cmd/staticcheck -tags machine,promises,disable_pgv ./...
go test -vet=off -count=1 ./internal/dev/rules

if grep -rn --include='*_test.go' 'synctest\.Test(' .; then
    fail "call bubble.Test instead: internal/dev/testenv/bubble says why"
fi

(cd testbed/thirdparty/kubernetes && go vet ./...)
(cd deploy/package && go vet .)
(cd testbed/thirdparty/gatewaysuite && go vet ./...)
