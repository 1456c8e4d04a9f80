package install

import (
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/identity"
	"causeway/observe/api"
)

func TestUpgradeNamesThePeersThatItAffects(t *testing.T) {
	peers := []api.Peer{{Name: "west"}, {Name: "edge", Path: identity.PathTransit}, {Name: "gone", State: "left"}}
	tokens := []api.TokenInfo{{ID: "a1", State: "open"}, {ID: "b2", State: "open", Isolated: true}, {ID: "c3", State: "used"}}

	for options, want := range map[string][]string{
		"masqueradePeers: true": {"the pods of west will reach", "behind NAT, edge will", "token a1"},
		"clusterName: east":     {"see the pods of west with", "the pods of west will reach", "behind NAT, edge will", "token a1"},
	} {
		stored := corev1.ConfigMap{Data: map[string]string{optionsKey: options}}
		clients := clientIPClosures(Options{previous: readPreviousInstall(&stored)}, peers)

		got := slices.Concat(clients, nodeServerClosures(peers), tokenClosures(tokens))
		if !slices.EqualFunc(got, want, strings.Contains) {
			t.Errorf("with %s: got %q, want %q", options, got, want)
		}
	}
}
