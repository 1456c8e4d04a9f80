package datapath

import (
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"sync/atomic"

	"causeway/internal/problem"
)

// portRange is the range of source ports, on the node's pod network address,
// for the NAT of external connections.
type portRange struct {
	first, count uint16
	// overlap means that the range overlaps the kernel's ephemeral ports.
	overlap bool
}

const (
	// firstUserPort is the first unprivileged port.
	firstUserPort = 1024
	// minNATPorts is the smallest useful range. Its size limits the concurrent
	// connections to one backend.
	minNATPorts = 1024
)

// portsBeside returns the larger of the ranges below and above the ephemeral ports, low to
// high. If both are too small, it returns the highest ports despite the overlap. With
// Linux's defaults, the range is 1024 to 32767. A port is reusable 10 s after both sides
// have closed, or sooner if ports are scarce.
func portsBeside(low, high uint16) portRange {
	below := int(low) - firstUserPort
	above := math.MaxUint16 - int(high)
	switch {
	case max(below, above) < minNATPorts:
		return portRange{first: math.MaxUint16 - minNATPorts + 1, count: minNATPorts, overlap: true}
	case below > above:
		return portRange{first: firstUserPort, count: uint16(below)}
	}
	return portRange{first: high + 1, count: uint16(above)}
}

// freePorts returns the NAT ports for the calling thread's network namespace.
// The IPv4 sysctl applies to both families.
func freePorts() (portRange, error) {
	const path = "/proc/sys/net/ipv4/ip_local_port_range"
	text, err := os.ReadFile(path)
	if err != nil {
		return portRange{}, fmt.Errorf("read the ephemeral port range: %w", err)
	}
	var low, high uint16
	if _, err := fmt.Sscan(string(text), &low, &high); err != nil {
		return portRange{}, fmt.Errorf("read the ephemeral port range: %s contains %q: %w",
			path, text, err)
	}
	return portsBeside(low, high), nil
}

// firstNodePort starts Kubernetes' default range. Netfilter masquerades to the
// ports above that range.
const firstNodePort = 30000

// masqueradePorts returns the part of the free ports that nothing else uses on
// the node's IP. Its count is 0 if that part is too small.
func masqueradePorts(free portRange) portRange {
	count := min(int(free.first)+int(free.count), firstNodePort) - int(free.first)
	if free.overlap || count < minNATPorts {
		return portRange{}
	}
	return portRange{first: free.first, count: uint16(count)}
}

// natPorts keeps the ranges of bpf/lib/nat_ports.h beside the ephemeral ports.
type natPorts struct {
	ranges  table[uint32, bpfNatPortRange]
	current atomic.Pointer[portRange]
}

// follow applies the sysctl of the calling thread's network namespace. Open
// connections keep their ports.
func (p *natPorts) follow() error {
	free, err := freePorts()
	if before := p.current.Load(); err != nil || (before != nil && *before == free) {
		return err
	}

	for use, r := range map[bpfNatPortUse]portRange{
		bpfNatPortUseNAT_PORTS_POD_SIDE:   free,
		bpfNatPortUseNAT_PORTS_MASQUERADE: masqueradePorts(free),
	} {
		key := uint32(bpfSettingSETTING_NAT_PORTS) + uint32(use)
		err = errors.Join(err, p.ranges.put(key, bpfNatPortRange{First: r.first, Count: r.count}))
	}

	if err == nil {
		p.current.Store(&free)
	}
	return err
}

// fewNATPorts is the size below which an ordinary load can use up a range.
const fewNATPorts = 4096

// portProblems describes the port ranges that are too small for their use.
func (d *Datapath) portProblems() (problems problem.List) {
	free := *d.ports.current.Load()
	if d.masqueradeIPs != nil && masqueradePorts(free).count == 0 {
		problems = append(problems, problem.New(problem.Datapath,
			"%sit needs the ports below the sysctl net.ipv4.ip_local_port_range, which must start at %d "+
				"or higher", masqueradeIsOff, firstUserPort+minNATPorts))
	}

	// The flag itself stays set after the last external frontend.
	if free.count < fewNATPorts && slices.Contains(d.balancer.neededFlags(), &d.outsideUsed) {
		shared := ""
		if free.overlap {
			shared = ", which the host's sockets use too"
		}
		problems = append(problems, problem.New(problem.Datapath,
			"node ports and load balancer IPs have only %d source ports for each backend on another "+
				"node%s", free.count, shared).
			Fix("let the sysctl net.ipv4.ip_local_port_range start at %d or higher",
				firstUserPort+fewNATPorts))
	}
	return problems
}
