package host

import (
	"errors"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/tunnel/internal/namespace"
	"causeway/tunnel/internal/rtnl"
	"causeway/tunnel/vxlan"
)

// forwardersTable is the nftables table in a forwarder's namespace, and the one
// for all forwarders in the node's.
const forwardersTable = "causeway-forwarders"

func forwardProtocol(f identity.Forward) byte {
	if f.Protocol == l4.UDP {
		return unix.IPPROTO_UDP
	}
	return unix.IPPROTO_TCP
}

// writeForwarderRules lets only the listed ports cross the namespace. The others
// stay in it, and are closed like a pod's.
func writeForwarderRules(space *namespace.Namespace, ep identity.Endpoint) error {
	var ports []rule
	for _, f := range ep.Forwards {
		family, _, _ := addressField(f.To.Addr().Is4())
		ports = append(ports, slices.Concat(isFrom(ep.Interface), familyIs(family), protocolIs(forwardProtocol(f)), rule{
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
			&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: binaryutil.BigEndian.PutUint16(f.Port)},
			&expr.Immediate{Register: 1, Data: f.To.Addr().AsSlice()},
			&expr.Immediate{Register: 2, Data: binaryutil.BigEndian.PutUint16(f.To.Port())},
			&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(family), RegAddrMin: 1, RegProtoMin: 2},
		}))
	}
	drop := &expr.Verdict{Kind: expr.VerdictDrop}
	all := []chain{
		{"ports", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, *nftables.ChainPriorityNATDest, ports},
		{"source", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, *nftables.ChainPriorityNATSource, []rule{
			append(isFrom(ep.Interface), &expr.Masq{}),
		}},
		filterChain("only-ports", nftables.ChainHookForward,
			append(ctLacks(expr.CtKeySTATUS, ctStatusDNAT), drop),
			append(ctLacks(expr.CtKeySTATE, expr.CtStateBitNEW|expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED), drop)),
	}
	return (&Firewall{table: forwardersTable, chains: all, mark: markOf(all), netns: space}).write()
}

func filterChain(name string, hook *nftables.ChainHook, rules ...rule) chain {
	return chain{name, nftables.ChainTypeFilter, hook, *nftables.ChainPriorityFilter, rules}
}

// unlistedFlows matches the clients' connections that no Forward describes. They
// include UDP flows to a port that was closed when they began.
type unlistedFlows struct{ ep identity.Endpoint }

func (u unlistedFlows) MatchConntrackFlow(flow *netlink.ConntrackFlow) bool {
	return isClientFlow(u.ep, flow) && !slices.ContainsFunc(u.ep.Forwards, func(f identity.Forward) bool {
		return flow.Forward.Protocol == forwardProtocol(f) && flow.Forward.DstPort == f.Port &&
			flow.Reverse.SrcIP.Equal(f.To.Addr().AsSlice()) && flow.Reverse.SrcPort == f.To.Port()
	})
}

// isClientFlow is false for the connections of [ProbeAsForwarder].
func isClientFlow(ep identity.Endpoint, flow *netlink.ConntrackFlow) bool {
	return flow.Forward.DstIP.Equal(ep.Address.AsSlice()) || flow.Forward.DstIP.Equal(ep.Address6.AsSlice())
}

// dropUnlisted deletes those from conntrack, so that their next packet is rejected.
func dropUnlisted(ep identity.Endpoint) error {
	for _, a := range ep.Addresses() {
		_, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, netlink.InetFamily(rtnl.FamilyOf(a)),
			unlistedFlows{ep})
		if err != nil {
			return fmt.Errorf("delete connections, which needs the kernel module nf_conntrack_netlink: %w", err)
		}
	}
	return nil
}

// ForwardedConnections counts the open TCP connections of a forwarder's clients.
func ForwardedConnections(ep identity.Endpoint) (n int, err error) {
	space, err := openNamespace(ep.NetNS)
	if err != nil {
		return 0, err
	}
	defer space.Close()
	err = space.Run(func() error {
		for _, a := range ep.Addresses() {
			flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, netlink.InetFamily(rtnl.FamilyOf(a)))
			if err != nil {
				return fmt.Errorf("list the connections of %s: %w", ep.ID(), err)
			}
			for _, flow := range flows {
				tcp, ok := flow.ProtoInfo.(*netlink.ProtoInfoTCP)
				if ok && isClientFlow(ep, flow) &&
					tcp.State >= nl.TCP_CONNTRACK_SYN_RECV && tcp.State <= nl.TCP_CONNTRACK_CLOSE_WAIT {
					n++
				}
			}
		}
		return nil
	})
	return n, err
}

// ForwarderFirewall describes the rules for all forwarders in the node's namespace,
// which is that of the calling thread.
type ForwarderFirewall struct {
	// PodLinks is the name prefix of the pods' host-side interfaces.
	PodLinks string
	// Kubernetes means that a namespace's owner chooses the servers, and not the
	// node's administrator. The node's INPUT policy then stays in force, and
	// kube-proxy may not translate a server's address to another.
	Kubernetes bool
}

func (c ForwarderFirewall) chains() []chain {
	drop := rule{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop}}
	pass := rule{&expr.Verdict{Kind: expr.VerdictReturn}}
	from := isFrom(ForwarderLinks)
	var translated []rule
	if c.Kubernetes {
		translated = []rule{slices.Concat(ctLacks(expr.CtKeySTATUS, ctStatusDNAT), pass), slices.Concat(from, drop)}
	}
	return []chain{
		{"forwarder-sources", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priorityBeforeSNAT - 1,
			masqueradeRules(ForwarderLinks, firstPort)},
		// In the mesh, a forwarder's clients would have the node's identity.
		filterChain("not-to-mesh", nftables.ChainHookForward, append([]rule{
			slices.Concat(from, linkIs(expr.CmpOpEq, c.PodLinks), drop),
			slices.Concat(from, linkIs(expr.CmpOpEq, vxlan.DefaultName+"\x00"), drop),
		}, translated...)...),
		filterChain("not-translated", nftables.ChainHookInput, translated...),
	}
}

func (c ForwarderFirewall) with(do func(*Firewall) error) error {
	space, err := namespace.Current()
	if err != nil {
		return err
	}
	defer space.Close()
	all := c.chains()
	return do(&Firewall{
		table: forwardersTable, chains: all, mark: markOf(all), netns: space, openings: forwarderOpenings(!c.Kubernetes),
	})
}

// Ensure installs the rules unless they are in place.
func (c ForwarderFirewall) Ensure() error { return c.with((*Firewall).ensureRules) }

// Installed reports whether the rules are in place.
func (c ForwarderFirewall) Installed() (right bool) {
	err := c.with(func(f *Firewall) error {
		conn, err := f.open()
		if err == nil {
			right, err = f.installed(conn)
		}
		return err
	})
	return err == nil && right
}

// Remove deletes the rules.
func (ForwarderFirewall) Remove() error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("opening nftables: %w", err)
	}
	tables, err := conn.ListTablesOfFamily(nftables.TableFamilyINet)
	if err != nil {
		return nil // The kernel has no nftables, so there is no table.
	}
	return errors.Join(removeOpenings(conn, forwarderOpenings(true)), removeTable(conn, tables, forwardersTable))
}
