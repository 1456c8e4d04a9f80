package host

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/tunnel/internal/xtables"
)

// The rules of forwardchains.go cannot be added to iptables-legacy, where a change replaces the
// whole table and would race with kube-proxy. Its DROP policy is reported instead.

// legacyInterval is how long a result is reused, because a check copies the whole table.
const legacyInterval = 5 * time.Second

// legacyForward caches the result of [Firewall.ForwardDrops].
type legacyForward struct {
	mu       sync.Mutex
	checked  time.Time
	problems []ForwardDrop
}

// ForwardDrop is a FORWARD policy that drops the pods' packets of one IP family.
type ForwardDrop struct {
	IPv6 bool
	// Message includes the fix.
	Message string
}

// Problems returns the messages of [Firewall.ForwardDrops].
func (f *Firewall) Problems() (messages []string) {
	for _, drop := range f.ForwardDrops() {
		messages = append(messages, drop.Message)
	}
	return messages
}

// ForwardDrops reports a FORWARD policy of iptables-legacy that has dropped packets, unless a rule
// accepts the pods' traffic by its interface or source.
func (f *Firewall) ForwardDrops() []ForwardDrop {
	cache := &f.legacy
	cache.mu.Lock()
	defer cache.mu.Unlock()
	if f.podLinks == "" || time.Since(cache.checked) < legacyInterval {
		return cache.problems
	}
	cache.checked = time.Now()

	var problems []ForwardDrop
	err := f.netns.Run(func() error {
		for _, cidr := range f.podCIDRs {
			filter, err := xtables.Read(cidr.Addr().Is4())
			if err != nil {
				return err
			}
			if filter.ForwardDrops > 0 && !acceptsPods(filter, f.podLinks, cidr) {
				problems = append(problems, ForwardDrop{IPv6: cidr.Addr().Is6(), Message: legacyAdvice(f.podLinks, cidr)})
			}
		}
		return nil
	})

	// A read fails while the table is being replaced, which says nothing new.
	if err == nil {
		cache.problems = problems
	}
	return cache.problems
}

func acceptsPods(filter xtables.Filter, links string, cidr netip.Prefix) bool {
	return slices.ContainsFunc(filter.Accepts, func(r xtables.Rule) bool {
		return strings.HasPrefix(r.In, links) || r.Source.Overlaps(cidr)
	})
}

func legacyAdvice(links string, cidr netip.Prefix) string {
	program := "iptables-legacy"
	if cidr.Addr().Is6() {
		program = "ip6tables-legacy"
	}
	return fmt.Sprintf("pods may not reach hosts outside the mesh: the FORWARD policy of %[1]s has dropped packets, "+
		"and no rule accepts the pods' interfaces or CIDR; run \"%[1]s -A FORWARD -i %[2]s+ -j ACCEPT\" and "+
		"\"%[1]s -A FORWARD -o %[2]s+ -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT\" on the node", program, links)
}
