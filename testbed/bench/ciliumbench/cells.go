//go:build linux

package main

import (
	"fmt"

	"causeway/testbed/internal/benchgate"
)

// A side is one of the compared networks.
type side int

const (
	causeway side = iota
	cilium
	host
	sides
)

// encrypted replaces host between clusters. It is Causeway with its defaults.
const encrypted = host

// order returns the sides in a round's order. Six rounds cover all permutations,
// so no side always runs first or after the same one.
func order(round int) [sides]side {
	first := side(round) % sides
	step := side(1 + round/int(sides)%2)
	return [sides]side{first, (first + step) % sides, (first + 2*step) % sides}
}

type workload string

const (
	stream      workload = "stream"  // one TCP stream; the unit is a byte
	roundTrips  workload = "rr"      // one-byte round trips on one connection
	connections workload = "connect" // connect, one round trip, orderly close
)

type path int

const (
	sameNode  path = iota
	otherNode      // pod to pod
	clusterIP      // pod to a Service with a backend on the other node
	nodePort       // external host to node1, with a backend on node2
	external       // pod to the external host, masqueraded
	paths
)

func (p path) String() string {
	return [...]string{"same-node", "other-node", "cluster-ip", "node-port", "external"}[p]
}

// A scenario is a path without or with a NetworkPolicy.
type scenario struct {
	path   path
	policy bool
}

// namespace returns the Kubernetes namespace of the scenario's pods. Each has
// its own pods, so that no policy changes between samples.
func (s scenario) namespace() string {
	if s.policy {
		return "policy"
	}
	return "none"
}

func (s scenario) String() string { return fmt.Sprint(s.path, "/", s.namespace()) }

const (
	// allowedPorts is the number of server ports that a scenario's rounds rotate
	// through. With one port, clients would soon reuse the 5-tuples of closed
	// connections, and NAT would run short of source ports. Policies deny the
	// next port.
	allowedPorts = 48
	// nodePortOffset is the difference between a node port and its server port.
	nodePortOffset = 20000
)

// port returns the scenario's ith server port.
func (s scenario) port(i int) int {
	first := 10000 + 100*int(s.path)
	if s.policy {
		first += 50
	}
	return first + i
}

type cell struct {
	workload workload
	scenario
}

func (c cell) String() string { return fmt.Sprint(c.workload, "/", c.scenario) }

// betweenNodes reports whether the path leads from a pod to one on another node.
func (p path) betweenNodes() bool { return p == otherNode || p == clusterIP }

// target returns the intended ratio of Causeway's rate to Cilium's.
func (c cell) target(native bool) float64 {
	if native && c.path == otherNode {
		return 1.1
	}
	if native && c.path == nodePort {
		return 1
	}
	if c.workload == roundTrips && (c.path == sameNode || c.path == otherNode) {
		return 1.2
	}
	return 1.05
}

// hostTargets are the intended ratios of natively routed pod traffic to that of
// the bare nodes.
var hostTargets = map[workload]float64{stream: 0.85, roundTrips: 0.8, connections: 0.75}

// The recorded ratios of Causeway's rate to Cilium's, without and with a policy.
var (
	recorded = [paths]map[workload][2]float64{
		sameNode:  {stream: {1.08, 1.07}, roundTrips: {1.11, 1.11}, connections: {1.20, 1.03}},
		otherNode: {stream: {1.13, 1.14}, roundTrips: {1.17, 1.16}, connections: {1.21, 1.05}},
		clusterIP: {stream: {1.11, 1.12}, roundTrips: {1.16, 1.16}, connections: {1.18, 1.05}},
		nodePort:  {stream: {1.12, 1.13}, roundTrips: {1.12, 1.12}, connections: {1.14, 1.08}},
		external:  {stream: {1.04, 1.05}, roundTrips: {1.10, 1.09}, connections: {1.11, 1.02}},
	}
	recordedNative = [paths]map[workload][2]float64{
		sameNode:  {stream: {1.05, 1.02}, roundTrips: {1.13, 1.10}, connections: {1.19, 1.03}},
		otherNode: {stream: {1.07, 1.07}, roundTrips: {1.20, 1.20}, connections: {1.27, 1.10}},
		clusterIP: {stream: {1.10, 1.07}, roundTrips: {1.21, 1.20}, connections: {1.24, 1.07}},
		nodePort:  {stream: {1.04, 1.01}, roundTrips: {1.08, 1.06}, connections: {0.92, 0.94}},
		external:  {stream: {1.04, 1.02}, roundTrips: {1.09, 1.09}, connections: {1.10, 1.03}},
	}
	recordedDefaults = [paths]map[workload][2]float64{
		sameNode:  {stream: {1.09, 1.08}, roundTrips: {1.20, 1.18}, connections: {1.61, 1.50}},
		otherNode: {stream: {1.02, 1.00}, roundTrips: {1.03, 1.03}, connections: {1.84, 1.71}},
		clusterIP: {stream: {1.06, 1.11}, roundTrips: {1.04, 1.05}, connections: {1.96, 1.81}},
		external:  {stream: {0.99, 1.00}, roundTrips: {1.03, 0.98}, connections: {1.60, 1.35}},
	}
)

func (c cell) gate(o options) benchgate.Gate {
	ratios := recorded[c.path][c.workload]
	if o.native {
		ratios = recordedNative[c.path][c.workload]
	}
	if !o.tuned {
		ratios = recordedDefaults[c.path][c.workload]
	}
	// The confidence intervals reach 0.12 to either side.
	g := benchgate.Gate{Recorded: ratios[0], Target: c.target(o.native), Tolerance: 0.15}
	if c.policy {
		g.Recorded = ratios[1]
	}
	return g
}

func allCells() (cells []cell) {
	for _, w := range []workload{stream, roundTrips, connections} {
		for p := range paths {
			cells = append(cells, cell{w, scenario{p, false}}, cell{w, scenario{p, true}})
		}
	}
	return cells
}
