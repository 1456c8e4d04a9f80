package tunnels

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/tunnel/wireguard"
)

// firstHandshakeTimeout is how long an applied tunnel may go without a first
// handshake before it is reported as a problem.
const firstHandshakeTimeout = 10 * time.Second

// State returns the encryption state, without the datapath counters.
func (e *Encryption) State(txn statedb.ReadTxn) api.Encryption {
	s, problems := e.examine(txn)
	s.Problems = append([]string{}, problems.Messages()...)
	return s
}

// Section adds the summary of encryption to a status, and returns its problems.
func (e *Encryption) Section(status *api.Status) problem.List {
	s, problems := e.examine(e.cfg.Tables.DB.ReadTxn())
	status.Encryption = api.EncryptionSummary{
		Mode: s.Mode, Nodes: map[identity.TunnelMode]int{}, Rotating: s.Rotation != nil,
	}
	for _, d := range s.Devices {
		status.Encryption.Kind = d.Kind
	}
	for _, n := range s.Nodes {
		status.Encryption.Nodes[n.Mode]++
	}
	return problems
}

func (e *Encryption) examine(txn statedb.ReadTxn) (s api.Encryption, problems problem.List) {
	s = api.Encryption{
		Mode: e.cfg.Mode, Devices: []api.WireGuardDevice{}, RotateEvery: int64(e.cfg.Every.Seconds()),
		Nodes: []api.EncryptionNode{}, Drops: []api.BPFDrop{},
		Repairs: map[string]uint64{},
	}
	var status wireguard.Status
	wg, rotator, openErr := e.current()
	switch {
	case e.cfg.Mode == identity.EncryptOff && wg == nil:
	case wg == nil:
		problems = append(problems,
			problem.New(problem.Encryption,
				"this node's WireGuard device is missing, so traffic that must be encrypted is dropped: %v",
				openErr))
	default:
		var err error
		if status, err = wg.Status(); err != nil {
			problems = append(problems, problem.New(problem.Encryption, "cannot read the WireGuard state: %v", err))
		}
		problems = append(problems, problem.Reported(problem.Encryption, status.Problems...)...)
		s.Devices = devicesOf(status, wg.Keys())
		var ofRotation problem.List
		s.Rotation, s.Rotations, ofRotation = rotator.status()
		problems = append(problems, ofRotation...)
		if keys := wg.Keys(); len(keys) == 1 {
			s.Next = rotator.due(keys[0])
		}
	}
	maps.Copy(s.Repairs, status.Repairs)
	peers := map[identity.NodeName][]wireguard.PeerStatus{}
	for _, p := range status.Peers {
		peers[p.Node] = append(peers[p.Node], p)
	}
	for row := range e.cfg.Tables.Tunnels.All(txn) {
		if !row.Object.Self {
			s.Nodes = append(s.Nodes, e.nodeOf(row, peers[row.Object.NodeName()]))
		}
	}
	problems = append(problems, e.nodeProblems(txn, s.Nodes)...)
	problems = append(problems, e.proofProblems(txn, s.Nodes)...)
	return s, problems
}

func devicesOf(status wireguard.Status, keys []identity.TunnelKey) []api.WireGuardDevice {
	devices := []api.WireGuardDevice{}
	for _, d := range status.Devices {
		device := api.WireGuardDevice{
			Slot: d.Slot, Name: d.Name, Kind: d.Kind, PID: d.PID, Key: d.Key, Port: d.Port, MTU: d.MTU, Made: d.Made,
			Preferred: len(keys) > 0 && keys[0].Slot == d.Slot, DroppedReceive: d.DroppedReceive,
			DroppedTransmit: d.DroppedTransmit,
		}
		if d.Address.IsValid() {
			device.Address = d.Address.String()
		}
		devices = append(devices, device)
	}
	slices.SortFunc(devices, func(a, b api.WireGuardDevice) int { return cmp.Compare(a.Slot, b.Slot) })
	return devices
}

// nodeOf combines a node's tunnel row with the state of its WireGuard peers.
func (e *Encryption) nodeOf(row *table.Row[identity.Tunnel], peers []wireguard.PeerStatus) api.EncryptionNode {
	t := row.Object
	status := row.Status()
	n := api.EncryptionNode{
		Cluster: t.Cluster, Node: t.Node, Mode: t.Mode, Why: t.Why, MTU: t.MTU,
		Status: api.RowStatus{Kind: string(status.Kind), Error: status.Error, At: status.At},
	}
	for _, p := range peers {
		n.Received += p.Received
		n.Transmitted += p.Transmitted
		if t.Mode != identity.TunnelWireGuard || t.LocalEnd(&e.cfg.Node, p.Slot) != t.Local ||
			t.TunnelAddress(p.Remote) != t.Remote {
			continue
		}
		n.Slot = p.Slot
		n.Remote = p.Remote
		n.Session = p.Shaken
		n.Handshake = p.Handshake
		n.Keepalive = int(p.Keepalive.Seconds())
		if p.Endpoint.IsValid() {
			n.Endpoint = p.Endpoint.String()
		}
	}
	return n
}

// nodeProblems describes the tunnels that are closed or have no session, with
// the reason for the first of each kind.
func (e *Encryption) nodeProblems(txn statedb.ReadTxn, nodes []api.EncryptionNode) (problems problem.List) {
	var closed, silent, relayed []api.EncryptionNode
	for _, n := range nodes {
		switch {
		case n.Mode == identity.TunnelClosed:
			closed = append(closed, n)
		case n.Mode == identity.TunnelWireGuard && !n.Session && n.Handshake.IsZero() &&
			n.Status.Kind == string(table.Done) &&
			time.Since(n.Status.At) > firstHandshakeTimeout && e.alive(txn, n):
			if row, _, ok := e.cfg.Tables.Tunnels.Get(txn, e.cfg.Tables.Tunnels.ByKey(n.Cluster+"/"+n.Node)); ok &&
				row.Object.Path == identity.PathTransit {
				relayed = append(relayed, n)
			} else {
				silent = append(silent, n)
			}
		}
	}
	if len(closed) > 0 {
		problems = append(problems, problem.New(problem.Encryption,
			"packets to %s are dropped: %s", namedNodes(closed), closed[0].Why))
	}
	if len(relayed) > 0 {
		problems = append(problems, problem.New(problem.Encryption,
			"packets to %s are dropped: the node is alive but has no WireGuard session",
			namedNodes(relayed)).
			Advise("%s", transitAdvice).
			Began(relayed[0].Status.At))
	}
	if len(silent) > 0 {
		problems = append(problems, problem.New(problem.Encryption,
			"packets to %s are dropped: the node is alive but has no WireGuard session",
			namedNodes(silent)).
			Advise("open the UDP ports in encryption.ports between the nodes, in both directions (endpoint "+
				"%s)", cmp.Or(silent[0].Endpoint, "unknown")).
			Began(silent[0].Status.At))
	}
	return problems
}

// proofProblems describes the nodes whose tunnels work, but whose IPs may be other machines'.
func (e *Encryption) proofProblems(txn statedb.ReadTxn, nodes []api.EncryptionNode) problem.List {
	var failing []api.EncryptionNode
	var first identity.Node
	var reason error
	for _, n := range nodes {
		node, err := e.cfg.Proofs.failure(identity.NodeName{Cluster: n.Cluster, Node: n.Node})
		if err == nil || !n.Session || !e.alive(txn, n) {
			continue
		}
		if failing == nil {
			first = node
			reason = err
		}
		failing = append(failing, n)
	}
	if failing == nil {
		return nil
	}

	effect := "pods cannot exchange packets with that IP"
	if holds, _ := e.cfg.Proofs.holds(first); holds {
		effect = "that IP takes the tunnel only for the first hour of this agent"
	} else if first.AddressAliased {
		effect = "pods reach that IP without encryption or identity"
	}
	if len(failing) > 1 {
		effect += fmt.Sprintf(" (%d nodes in all)", len(failing))
	}
	return problem.List{problem.New(problem.Encryption,
		"node %s has not proven that it is at %s, so %s: %.200q",
		first.NodeName(), first.Address, effect, reason.Error()).
		Advise("open its peering port to this node, or disconnect %s if the IP is another machine's",
			first.Cluster).
		About(problem.Node, first.NodeName())}
}

// namedNodes returns the first node's name, and how many others there are.
func namedNodes(nodes []api.EncryptionNode) string {
	name := nodes[0].Cluster + "/" + nodes[0].Node
	switch len(nodes) {
	case 1:
		return name
	case 2:
		return name + " and another node"
	}
	return fmt.Sprintf("%s and %d other nodes", name, len(nodes)-1)
}

// alive reports whether a node is known to be up. Nodes are marked dead by their
// own cluster, so their state is out of date once all of its agents are silent. A
// node that probes do not reach is reported with the evidence elsewhere.
func (e *Encryption) alive(txn statedb.ReadTxn, n api.EncryptionNode) bool {
	liveness, _, ok := e.cfg.Tables.Liveness.Get(txn, e.cfg.Tables.Liveness.ByKey(n.Cluster+"/"+n.Node))
	return ok && liveness.Object.State == identity.NodeAlive && liveness.Object.ProbeFailed.IsZero() &&
		e.isReachable(liveness.Object.NodeName())
}
