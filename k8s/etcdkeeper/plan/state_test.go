package plan

import "testing"

// Peers resume their watches on an etcd that has the old one's token.
func TestEmptyEtcdGetsAnotherClusterToken(t *testing.T) {
	first := State{Token: "causeway", Nonce: "first"}
	for name, next := range map[string]State{
		"a new installation of the same release": {Token: "causeway", Nonce: "second"},
		"a loss of all data":                     {Token: "causeway", Nonce: "first", Generation: 1, Epoch: 1},
	} {
		if next.ClusterToken() == first.ClusterToken() {
			t.Errorf("after %s, the token is still %q", name, next.ClusterToken())
		}
	}
}
