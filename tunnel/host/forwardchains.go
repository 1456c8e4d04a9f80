package host

import (
	"errors"
	"fmt"
	"slices"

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
	iptablesInput   = "INPUT"
)

// The comments of our rules in iptables' chains.
const podComment, forwarderComment = "causeway", "causeway forwarders"

// ctEstablishedRelated is xt_conntrack's state mask for ESTABLISHED and RELATED.
const ctEstablishedRelated = 1<<1 | 1<<2

// opening is the traffic to accept in one of iptables' chains, if its policy is DROP.
type opening struct {
	chain, comment string
	matches        []rule
}

func (o opening) mark() []byte { return userdata.AppendString(nil, userdata.TypeComment, o.comment) }

var iptablesFamilies = []nftables.TableFamily{nftables.TableFamilyIPv4, nftables.TableFamilyIPv6}

func podOpenings(links string) []opening {
	if links == "" {
		return nil
	}
	back := &xt.ConntrackMtinfo3{
		MatchFlags: uint16(xt.ConntrackState),
		StateMask:  ctEstablishedRelated}
	return []opening{{iptablesForward, podComment, []rule{
		isFrom(links), append(linkIs(expr.CmpOpEq, links), &expr.Match{Name: "conntrack", Rev: 3, Info: back}),
	}}}
}

// forwarderOpenings needs no ports or states, because forwarders check both.
func forwarderOpenings(input bool) []opening {
	from := isFrom(ForwarderLinks)
	all := []opening{{iptablesForward, forwarderComment, []rule{from, linkIs(expr.CmpOpEq, ForwarderLinks)}}}
	if input {
		all = append(all, opening{iptablesInput, forwarderComment, []rule{from}})
	}
	return all
}

// missingOpenings returns the rules that chains with a drop policy lack.
func (f *Firewall) missingOpenings(conn *nftables.Conn) (missing []*nftables.Rule, err error) {
	accept := rule{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictAccept}}
	for _, o := range f.openings {
		for _, family := range iptablesFamilies {
			chain, ours, err := o.find(conn, family)
			if err != nil {
				return nil, err
			}
			if chain == nil || len(ours) >= len(o.matches) || chain.Policy == nil || *chain.Policy != nftables.ChainPolicyDrop {
				continue
			}
			for _, match := range o.matches {
				missing = append(missing,
					&nftables.Rule{Table: chain.Table, Chain: chain, Exprs: slices.Concat(match, accept), UserData: o.mark()})
			}
		}
	}
	return missing, nil
}

// openChains appends the missing rules.
func (f *Firewall) openChains(conn *nftables.Conn) error {
	missing, err := f.missingOpenings(conn)
	if err != nil || len(missing) == 0 {
		return err
	}
	for _, r := range missing {
		conn.AddRule(r)
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("accept pod traffic in iptables chain %s, whose policy drops it: %w", missing[0].Chain.Name, err)
	}
	return nil
}

// find returns the opening's chain, or nil, and our rules in it.
func (o opening) find(
	conn *nftables.Conn, family nftables.TableFamily,
) (chain *nftables.Chain, ours []*nftables.Rule, err error) {
	chains, err := conn.ListChainsOfTableFamily(family)
	if err != nil {
		return nil, nil, fmt.Errorf("list nftables chains: %w", explainNftables(err))
	}
	for _, c := range chains {
		if c.Table.Name == iptablesTable && c.Name == o.chain {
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
		return nil, nil, fmt.Errorf("listing the rules of %s: %w", o.chain, err)
	}
	for _, r := range rules {
		if string(r.UserData) == string(o.mark()) {
			ours = append(ours, r)
		}
	}
	return chain, ours, nil
}

// removeOpenings takes our rules out of iptables' chains.
func removeOpenings(conn *nftables.Conn, openings []opening) error {
	for _, o := range openings {
		for _, family := range iptablesFamilies {
			_, ours, err := o.find(conn, family)
			for _, r := range ours {
				err = errors.Join(err, conn.DelRule(r))
			}
			if err != nil {
				return err
			}
		}
	}
	if err := conn.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("remove Causeway's rules from iptables' chains: %w", err)
	}
	return nil
}
