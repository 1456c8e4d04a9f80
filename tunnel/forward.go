package tunnel

import (
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"
)

// Docker and ufw set the policy of iptables' FORWARD chain to DROP. An accept
// rule in our own table would not help, because a drop in any table is final.
// So, as in Flannel and Cilium, pod traffic is accepted in iptables' own chain.
// The rules are appended, so that existing deny rules still apply.
const (
	iptablesTable   = "filter"
	iptablesForward = "FORWARD"
)

// forwardMark is the comment of our rules in iptables' chains.
var forwardMark = userdata.AppendString(nil, userdata.TypeComment, "causeway")

// ctEstablishedRelated is xt_conntrack's state mask for ESTABLISHED and RELATED.
const ctEstablishedRelated = 1<<1 | 1<<2

// closedChains returns the FORWARD chains that have a drop policy and lack our
// rules.
func (f *Firewall) closedChains(conn *nftables.Conn) (closed []*nftables.Chain, err error) {
	if f.podLinks == "" {
		return nil, nil
	}
	for _, family := range []nftables.TableFamily{nftables.TableFamilyIPv4, nftables.TableFamilyIPv6} {
		chain, ours, err := forwardRules(conn, family)
		if err != nil {
			return nil, err
		}
		if chain != nil && len(ours) < 2 && chain.Policy != nil && *chain.Policy == nftables.ChainPolicyDrop {
			closed = append(closed, chain)
		}
	}
	return closed, nil
}

// allowForwarding appends our rules to closed chains.
func (f *Firewall) allowForwarding(conn *nftables.Conn) error {
	closed, err := f.closedChains(conn)
	if err != nil || len(closed) == 0 {
		return err
	}
	accept := []expr.Any{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictAccept}}
	back := &xt.ConntrackMtinfo3{ConntrackMtinfo2: xt.ConntrackMtinfo2{
		ConntrackMtinfoBase: xt.ConntrackMtinfoBase{MatchFlags: uint16(xt.ConntrackState)},
		StateMask:           ctEstablishedRelated,
	}}
	for _, chain := range closed {
		for _, exprs := range [][]expr.Any{
			append(isFrom(f.podLinks), accept...),
			append([]expr.Any{
				&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: 1},
				&expr.Cmp{Register: 1, Op: expr.CmpOpEq, Data: []byte(f.podLinks)},
				&expr.Match{Name: "conntrack", Rev: 3, Info: back},
			}, accept...),
		} {
			conn.AddRule(&nftables.Rule{Table: chain.Table, Chain: chain, Exprs: exprs, UserData: forwardMark})
		}
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("accept pod traffic in iptables chain %s, whose policy drops it: %w", iptablesForward, err)
	}
	return nil
}

// forwardRules returns iptables' FORWARD chain, or nil, and our rules in it.
func forwardRules(
	conn *nftables.Conn, family nftables.TableFamily,
) (chain *nftables.Chain, ours []*nftables.Rule, err error) {
	chains, err := conn.ListChainsOfTableFamily(family)
	if err != nil {
		return nil, nil, fmt.Errorf("list nftables chains: %w", explainNftables(err))
	}
	for _, c := range chains {
		if c.Table.Name == iptablesTable && c.Name == iptablesForward {
			chain = c
		}
	}
	if chain == nil {
		return nil, nil, nil
	}
	rules, err := conn.GetRules(chain.Table, chain)
	if errors.Is(err, unix.ENOENT) {
		return nil, nil, nil // removed concurrently
	}
	if err != nil {
		return nil, nil, fmt.Errorf("listing the rules of %s: %w", iptablesForward, err)
	}
	for _, r := range rules {
		if string(r.UserData) == string(forwardMark) {
			ours = append(ours, r)
		}
	}
	return chain, ours, nil
}

// removeForwarding takes our rules out of iptables' chains.
func removeForwarding(conn *nftables.Conn) error {
	for _, family := range []nftables.TableFamily{nftables.TableFamilyIPv4, nftables.TableFamilyIPv6} {
		_, ours, err := forwardRules(conn, family)
		if err != nil {
			return err
		}
		for _, r := range ours {
			if err := conn.DelRule(r); err != nil {
				return err
			}
		}
	}
	if err := conn.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("remove the pod rules from iptables chain %s: %w", iptablesForward, err)
	}
	return nil
}
