package lb

import (
	"slices"
	"time"
)

// rttHysteresis is the fraction of a cluster's RTT that another must stay below to
// overtake it, so that jitter moves no traffic.
const rttHysteresis = 0.8

// ByRTT orders clusters for [AffinityNearest], starting from the previous order.
// rtt returns 0 for an unknown RTT, and such clusters come last.
//
// At L4, the caller adds 1 ms to every RTT, so that jitter between nearby clusters moves no
// traffic. The measured RTTs follow a change by more than a quarter after about 5 s, a smaller one
// within about a minute, and no spike shorter than 2 s.
func ByRTT(previous, clusters []string, rtt func(cluster string) time.Duration) []string {
	trip := func(c string) float64 {
		if t := rtt(c); t > 0 {
			return float64(t)
		}
		return float64(time.Hour)
	}
	var order []string
	for _, c := range slices.Concat(previous, clusters) {
		if slices.Contains(clusters, c) && !slices.Contains(order, c) {
			order = append(order, c)
		}
	}

	// An insertion sort, because "clearly nearer" is not a strict weak order.
	for i := range order {
		for k := i; k > 0; k-- {
			known := slices.Contains(previous, order[k]) && slices.Contains(previous, order[k-1])
			if a, b := trip(order[k]), trip(order[k-1]); a < b*rttHysteresis || (!known && a < b) {
				order[k], order[k-1] = order[k-1], order[k]
			}
		}
	}
	return order
}
