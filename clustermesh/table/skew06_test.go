package table_test

import (
	"testing"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/version"
)

func TestOnlyDirectNodesOf06AreExempt(t *testing.T) {
	for _, c := range []struct {
		limits  bool
		release string
		path    identity.Path
		want    bool
	}{
		{false, version.Previous, "", true},
		{false, version.Previous + "-dev", "", true},
		{false, version.Previous, identity.PathTransit, false},
		{false, version.Number, "", false},
		{true, version.Previous, "", false},
	} {
		peer := table.Peer{Limits06: c.limits}
		node := identity.Node{Release: c.release, Path: c.path}
		if got := peer.Exempts06(node); got != c.want {
			t.Errorf("%+v: exempt is %t", c, got)
		}
	}
}
