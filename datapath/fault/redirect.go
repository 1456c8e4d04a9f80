package fault

import "fmt"

// SetRedirects replaces the set of redirected flows, each a pair of addresses.
// Their IP packets, unless a fault drops them, leave through the interface with
// the given index instead of crossing the bridge. Neighbor discovery is exempt.
func (f *Faults) SetRedirects(ifindexes map[Flow]int) (err error) {
	if limit := int(f.objects.Redirects.MaxEntries()); len(ifindexes) > limit {
		return fmt.Errorf("cannot redirect %d pairs of addresses: the limit is %d", len(ifindexes), limit)
	}
	want := map[faultPathKey]uint32{}
	for flow, ifindex := range ifindexes {
		if err := checkPair(flow.From, flow.To); err != nil {
			return fmt.Errorf("a redirect is %w", err)
		}
		want[faultPathKey{From: toIP(flow.From), To: toIP(flow.To)}] = uint32(ifindex)
	}
	var stale []faultPathKey
	for key, ifindex := range all[faultPathKey, uint32](f.objects.Redirects, &err) {
		if wanted, keep := want[key]; !keep {
			stale = append(stale, key)
		} else if wanted == ifindex {
			delete(want, key)
		}
	}
	if err != nil {
		return err
	}
	for _, key := range stale {
		if err := remove(f.objects.Redirects, key); err != nil {
			return err
		}
	}
	for key, ifindex := range want {
		if err := put(f.objects.Redirects, key, ifindex); err != nil {
			return err
		}
	}
	return nil
}
