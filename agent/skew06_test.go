package agent

import (
	"slices"
	"strings"
	"testing"

	"causeway/identity"
)

func TestPreviousReleaseFindsWhatItReads(t *testing.T) {
	entry := string(identity.EncodeNode(withFlagsFor06(identity.Node{Chained: true})))
	for flag := range strings.FieldsSeq("acceptsNumbered aliasesIDs boundaries changesPaths clusterTunnel etcdProxy gateways scopes") {
		if !strings.Contains(entry, `"`+flag+`":true`) {
			t.Errorf("the node's entry lacks %s: %s", flag, entry)
		}
	}

	const capabilities = "aliases cluster-drain hubs id-aliases indirect-paths ipv4 ipv6 merge node-vxlan-port " +
		"path-change real-ips route-by-address vxlan wireguard wireguard-if-asked"
	for capability := range strings.FieldsSeq(capabilities) {
		if !slices.Contains(new(Config).info(1).Capabilities, capability) {
			t.Errorf("the cluster's entry lacks %s", capability)
		}
	}
}
