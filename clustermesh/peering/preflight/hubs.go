package preflight

import (
	"cmp"
	"fmt"
	"slices"

	"causeway/clustermesh/peering/records"
)

// CheckHub returns why a cluster cannot use one of its peers as a hub, or nil.
// Whether the hub agrees shows only when a stream crosses it.
func CheckHub(own Side, hub string) error {
	self := own.Info.Name
	switch k, found := own.Peer(hub); {
	case hub == self:
		return fmt.Errorf("%s is this cluster: a hub is not an end of the connection, "+
			"and only needs clustermesh hub allow", hub)
	case !found || k.State != records.Connected:
		return fmt.Errorf("cluster %s is not connected with the hub %s: create a token in %[2]s, "+
			"and run in %[1]s: clustermesh connect TOKEN --path transit", self, hub)
	case k.Hub != "":
		return fmt.Errorf("cluster %s reaches %s through the hub %s, and a path can have only one hub",
			self, hub, k.Hub)
	case !k.ByTransit:
		return fmt.Errorf("cluster %s does not reach the hub %s through transit nodes: "+
			"run in %[1]s: clustermesh peers set-path %[2]s transit", self, hub)
	}
	return nil
}

// hubObstacle is PathObstacle for two clusters whose token has a hub.
func hubObstacle(joiner, issuer Side, choice records.PathChoice) string {
	if choice != records.ChooseTransit {
		return fmt.Sprintf("the token is only valid through the hub %s", cmp.Or(joiner.Hub, issuer.Hub))
	}
	return ""
}

// hubInUse returns why the connection with a hub must stay on the transit path, or "".
// A hub that is on another path may move back.
func hubInUse(own Side, hub string) string {
	if k, _ := own.Peer(hub); !k.ByTransit {
		return ""
	}
	i := slices.IndexFunc(own.Peers, func(k KnownPeer) bool { return k.Hub == hub })
	if i < 0 {
		return ""
	}
	return fmt.Sprintf("cluster %s reaches %s through the hub %s, which relays only on the transit path: "+
		"first run in %[1]s: %[4]s", own.Info.Name, own.Peers[i].Info.Name, hub, own.Peers[i].disconnectCommand())
}
