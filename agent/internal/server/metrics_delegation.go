package server

import "causeway/observe/api"

var metricDNSZones = describe("global_dns_zones",
	"Global DNS zones by the last check of their delegation: ok, impaired, broken or unknown.", "delegation")

func (e emitter) delegations(all []api.DNSDelegation) {
	if len(all) == 0 {
		return
	}
	counts := map[string]float64{
		api.DelegationOK: 0, api.DelegationImpaired: 0, api.DelegationBroken: 0, api.DelegationUnknown: 0,
	}
	for _, d := range all {
		counts[d.State]++
	}
	for state, n := range counts {
		e.gauge(metricDNSZones, n, state)
	}
}
