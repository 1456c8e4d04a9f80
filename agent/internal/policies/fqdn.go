package policies

import (
	"cmp"
	"maps"

	"causeway/policy"
)

// readmitter returns a function that applies cached DNS answers to the FQDN
// rules of the pods whose sets are about to change. It is called before the
// change, so that no packet of a connection that stays allowed is dropped, and
// after it, for the answers that the proxy matched against the old sets meanwhile.
func (k *kernelSync) readmitter(pods []desiredSubject) func() {
	patterns := map[int]map[policy.ID]policy.Pattern{}
	proxiesDNS := false
	for _, p := range pods {
		old := k.pods[p.IfIndex]
		names := map[policy.ID]policy.Pattern{}
		changed := false
		for _, s := range []*policy.Set{p.enforced, p.audited} {
			if s != nil {
				maps.Copy(names, s.Names)
				changed = changed || (s.ID != old.set && s.ID != old.audited)
				proxiesDNS = proxiesDNS || s.ProxiesDNS()
			}
		}
		if changed && len(names) > 0 {
			patterns[p.IfIndex] = names
		}
	}
	return func() {
		var err error
		if proxiesDNS {
			err = k.maps.CacheAnswers()
		}
		if err = cmp.Or(err, k.maps.Readmit(patterns)); err != nil {
			k.cfg.Log.Warn("changed FQDN rules apply only after pods resolve the names again", "error", err)
		}
	}
}
