package upgrade_test

import (
	"bytes"
	"reflect"
	"slices"
	"testing"

	"causeway/internal/upgrade"
	"causeway/kvstore/durable"
)

func TestPoliciesFile(t *testing.T) {
	type document struct{ Cluster, Name string }
	type file struct {
		Cluster   string
		Decisions durable.Copy
		Documents []document
	}

	eachRelease(t, "state/policies.json", func(t *testing.T, r release) {
		data, err := upgrade.PoliciesFile(r.read(t, "state/policies.json"), cluster)
		if err != nil {
			t.Fatal(err)
		}
		got := decode[file](t, data)

		if want := valuesOf(r.keys(t, policiesPrefix)); !reflect.DeepEqual(got.Decisions.Values(), want) {
			t.Errorf("the decisions are\n%s\nbut etcd had\n%s", got.Decisions.Values(), want)
		}
		if got.Cluster != cluster || got.Decisions.Version() == 0 {
			t.Errorf("they are of cluster %q, with version %d", got.Cluster, got.Decisions.Version())
		}
		if !slices.Contains(got.Documents, document{"west", "from-west"}) {
			t.Errorf("the policy that west shares is not among %v", got.Documents)
		}

		if again, err := upgrade.PoliciesFile(data, cluster); err != nil || !bytes.Equal(again, data) {
			t.Errorf("a second conversion gives %s, %v", again, err)
		}
	})
}

// A node that has moved must not take its former cluster's policies for its new one's.
func TestPoliciesFileOfAnotherCluster(t *testing.T) {
	data, err := upgrade.PoliciesFile(release("testdata/0.5.0").read(t, "state/policies.json"), "south")
	if err != nil {
		t.Fatal(err)
	}
	if got := decode[struct{ Decisions durable.Copy }](t, data).Decisions; got.Version() != 0 {
		t.Errorf("the node has the decisions %+v", got)
	}
}
