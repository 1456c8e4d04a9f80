package nodecreds

import (
	"reflect"
	"testing"

	"causeway/identity"
	"causeway/kvstore/etcd"
	"causeway/lb"
)

func FuzzJoinToken(f *testing.F) {
	f.Add(joinToken{node: "vm1", secret: make([]byte, secretSize)}.String() + ".extension\n")
	f.Fuzz(func(t *testing.T, text string) {
		if token, err := parseToken(text); err == nil {
			if again, err := parseToken(token.String()); err != nil || !reflect.DeepEqual(again, token) {
				t.Errorf("%v became %v, %v", token, again, err)
			}
		}
	})
}

// FuzzAuthorize checks that node1 can write nothing that agents read as node2's.
func FuzzAuthorize(f *testing.F) {
	stored := keys{identity.NodeKey("east", "node2"): identity.EncodeNode(nodeEntry(2))}
	f.Add(identity.NodeKey("east", "node1"), identity.EncodeNode(nodeEntry(1)), true, false)
	f.Add(identity.NodeKey("east", "node2"), identity.EncodeNode(nodeEntry(2)), true, false)
	f.Add(identity.AddressesPrefix("east")+"10.1.1.2",
		[]byte(`{"ip":"10.1.1.2","identity":65792,"node":"node1","incarnation":1}`), true, false)
	for _, key := range []string{
		identity.IdentityKey("east", 65792), identity.LabelsPrefix("east") + "a", identity.ClusterKey, clusterIDKey,
		private + "gossip", lb.SlicesPrefix("east") + "shop/web/node1.0",
	} {
		f.Add(key, []byte(`{"id":65792,"labels":{"app":"web"},"at":1,"keys":[""]}`), false, false)
	}
	f.Fuzz(func(t *testing.T, key string, value []byte, leased, deleted bool) {
		w := etcd.Write{Key: key, Value: value, Leased: leased, Delete: deleted, IfAbsent: !deleted}
		own := nodeEntry(1)
		j := judge{Node: own.Name, Claims: claimsOf(own), cluster: "east", writes: []etcd.Write{w}, stored: stored}
		if j.check(w) != nil {
			return
		}
		n, notNode := identity.DecodeNode(key, value)
		a, notAddress := identity.DecodeAddress(key, value)
		if stored[key] != nil || (!deleted && ((notNode == nil && n.Address != own.Address) ||
			(notAddress == nil && (a.Node != own.Name || !own.PodCIDRs[0].Overlaps(a.Prefix))))) {
			t.Errorf("node1 may write %s to %q", value, key)
		}
	})
}
