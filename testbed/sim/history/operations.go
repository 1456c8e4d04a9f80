package history

import (
	"context"
	"slices"

	"causeway/observe/api"
)

// operation is a kind of step. It has either a command or a fault.
type operation struct {
	name string
	// weight is its relative frequency in random histories.
	weight int
	// args has the choices for each argument. anyPeer stands for the other clusters.
	args    [][]string
	command func(context.Context, *player, *nodeModel, *api.Client, []string) error
	fault   func(*player, *nodeModel, []string)
}

var (
	anyPeer = []string{"PEER"}
	// namespaces favors one, so that steps meet.
	namespaces = []string{"shop", "shop", "billing"}
	onOff      = []string{"on", "off"}
	scopes     = []string{"all", "shop", "none"}
	// reconcilers has those whose order decides where a connection goes.
	reconcilers = []string{"addresses", "targets", "endpoints", "publications"}
	// stateFiles has the files that hold something that protects, or that outlives etcd.
	stateFiles = []string{
		"policies.json", "policies.json", "gateway-rows.json", "gateway-rows.json", "gateway-rows.json",
		"gateway-objects.json", "gateway-objects.json", "cluster-drain.json", "boundaries.json", "decided-boundaries.json",
		"peers/_intent/intent.json", "peers/PEER/record.json", "incarnation",
		"last-known/gateway", "last-known/cluster-OWN", "last-known/run",
	}
)

// operations has the commands, and then the faults. Some faults put other pods on a
// Service's IPs. After "reboot", a node's pods keep their names and swap their IPs.
// "power-cut" does that to a whole cluster, of which etcd and the named node return, with
// stalled EndpointSlices. "replace-pods" gives the freed IPs to new pods at once. Others
// keep a node from learning of it until "heal": "stall-slices" freezes the EndpointSlices
// of north, which otherwise lag by 0.5 s, and "slow" makes each write of a reconciler take
// 20 ms.
var operations = []operation{
	{name: "policy", weight: 9, args: [][]string{namespaces, {"deny", "deny", "allow", "delete"}}, command: setPolicy},
	{name: "control", weight: 9, args: [][]string{namespaces, {"on", "on", "off"}}, command: setControl},
	{name: "apply-other", weight: 3, command: applyOther},
	{name: "drain", weight: 7, args: [][]string{onOff}, command: setDrain},
	{name: "accept", weight: 2, args: [][]string{anyPeer, onOff}, command: setConsent},
	{name: "scope", weight: 4, args: [][]string{anyPeer, scopes, scopes}, command: setScope},
	{name: "disconnect", weight: 1, args: [][]string{anyPeer}, command: disconnect},
	{name: "connect", weight: 2, args: [][]string{anyPeer}, command: connect},
	{name: "edit-peer", weight: 1, args: [][]string{anyPeer, {"labels", "relay"}}, command: editPeer},
	{name: "service", weight: 5, args: [][]string{namespaces, {"global", "bounded", "bounded", "delete"}}, command: setService},
	{name: "pod", weight: 3, args: [][]string{namespaces, onOff}, command: setPod},
	{name: "replace-pods", weight: 3, command: replacePods},
	{name: "backup", weight: 2, command: backUp},
	{name: "restore", weight: 2, args: [][]string{{"missing", "missing", "overwrite"}}, command: restore},

	{name: "stop", weight: 5, fault: func(p *player, n *nodeModel, _ []string) { p.stop(n) }},
	{name: "start", weight: 6, fault: func(p *player, n *nodeModel, _ []string) { p.start(n) }},
	{name: "restart", weight: 3, fault: restart},
	{name: "reboot", weight: 4, fault: reboot},
	{name: "power-cut", weight: 3, fault: powerCut},
	{name: "stall-slices", weight: 1, fault: func(p *player, n *nodeModel, _ []string) { p.setStalled(n, true) }},
	{name: "slow", weight: 3, args: [][]string{reconcilers}, fault: func(p *player, n *nodeModel, args []string) { p.setSlow(n, args[0]) }},
	{name: "upgrade", fault: func(p *player, n *nodeModel, _ []string) { p.changeRelease(n, false) }},
	{name: "rollback", fault: func(p *player, n *nodeModel, _ []string) { p.changeRelease(n, true) }},
	{name: "skew", weight: 1, args: [][]string{{"-3m", "3m", "0s"}}, fault: skew},
	{name: "cut", weight: 3, fault: func(p *player, n *nodeModel, _ []string) { p.setCut(n, true) }},
	{name: "heal", weight: 6, fault: heal},
	{name: "fill-disk", weight: 2, fault: func(p *player, n *nodeModel, _ []string) { p.setFull(n, true) }},
	{name: "damage", weight: 4, args: [][]string{stateFiles}, fault: damage},
	{name: "lose", weight: 2, args: [][]string{stateFiles}, fault: lose},
	{name: "stop-etcd", weight: 2, fault: func(p *player, n *nodeModel, _ []string) { p.setEtcd(n, false) }},
	{name: "wipe-etcd", weight: 4, fault: wipeEtcd},
	{name: "blackout", weight: 3, fault: blackout},
	{name: "snapshot-etcd", weight: 2, fault: snapshotEtcd},
	{name: "revert-etcd", weight: 2, fault: revertEtcd},
}

func operationNamed(name string) *operation {
	if i := slices.IndexFunc(operations, func(op operation) bool { return op.name == name }); i >= 0 {
		return &operations[i]
	}
	return nil
}

func peersOf(cluster string) []string {
	return slices.DeleteFunc(slices.Clone(Clusters), func(other string) bool { return other == cluster })
}
