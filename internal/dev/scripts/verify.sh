#!/usr/bin/env bash
# Checks that formatting, go.mod files and generated files are current.
source internal/dev/scripts/lib.sh

unformatted=$(gofmt -l .)
[ -z "$unformatted" ] || fail "not formatted; run gofmt -w on:"$'\n'"$unformatted"

for module in . internal/dev/tools deploy/package \
    testbed/thirdparty/{kubernetes,gatewaysuite,awscni,hubblecli,oauth2proxy,cilium,metallb,flannel}; do
    (cd "$module" && go mod tidy -diff)
done

# Generating in a copy leaves the checkout as it is.
make_work verify
tar --exclude=./.git --exclude=./.task --exclude=node_modules -cf - . | tar -xf - -C "$WORK"
(cd "$WORK" && go generate ./...)
for dir in datapath clustermesh/peering deploy/helm internal/installopt k8s/install docs/use; do
    diff -rq "$dir" "$WORK/$dir" || fail "generated files are not current: run go tool task gen and commit the result"
done
