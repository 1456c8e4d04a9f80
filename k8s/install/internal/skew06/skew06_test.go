package skew06

import (
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"causeway/identity"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/options"
	"causeway/observe/api"
)

func TestUpgradeNamesThePeersThatItAffects(t *testing.T) {
	peers := []api.Peer{{Name: "west"}, {Name: "edge", Path: identity.PathTransit}, {Name: "gone", State: "left"}}
	tokens := []api.TokenInfo{{ID: "a1", State: "open"}, {ID: "b2", State: "open", Isolated: true}, {ID: "c3", State: "used"}}

	for text, want := range map[string][]string{
		"masqueradePeers: true": {"the pods of west will reach", "behind NAT, edge will", "token a1"},
		"clusterName: east":     {"see the pods of west with", "the pods of west will reach", "behind NAT, edge will", "token a1"},
	} {
		stored := corev1.ConfigMap{Data: map[string]string{options.StoredKey: text}}
		o, err := options.ParseStored(&stored, yaml.UnmarshalStrict)
		if err != nil {
			t.Fatal(err)
		}
		clients := clientIPClosures(*o, peers)

		got := slices.Concat(clients, nodeServerClosures(peers), tokenClosures(tokens))
		if !slices.EqualFunc(got, want, strings.Contains) {
			t.Errorf("with %s: got %q, want %q", text, got, want)
		}
	}
}

func finderOf(t *testing.T, objects map[string]string) Finder {
	return NewFinder(kubetest.Client(t, objects))
}
