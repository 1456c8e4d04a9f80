package balance

import (
	"cmp"
	"net/http"
	"sync/atomic"
	"time"

	"causeway/lb/routing"
)

// This file has Envoy's detection of consecutive failures, which a route's
// [routing.Outliers] selects in place of the Service's.

// defaultInterval is the default of routing.Outliers.Interval.
const defaultInterval = 10 * time.Second

// OutcomeOfStatus classifies a backend's response.
func OutcomeOfStatus(status int) Outcome {
	switch {
	case status >= http.StatusBadGateway && status <= http.StatusGatewayTimeout:
		return Unavailable
	case status/100 == 5:
		return ServerError
	}
	return Success
}

// OutcomeOfGRPC classifies a gRPC status by its HTTP equivalent. An exceeded
// deadline is no sign of an unavailable backend, because the client chooses it.
func OutcomeOfGRPC(status int) Outcome {
	switch status {
	case 14: // UNAVAILABLE
		return Unavailable
	case 2, 4, 12, 13, 15: // UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, DATA_LOSS
		return ServerError
	}
	return Success
}

// streaks counts an endpoint's consecutive failures of each kind.
type streaks struct{ errors, gateway, local atomic.Int32 }

// record counts an outcome, and reports whether a streak has reached its limit.
// That streak then starts again, whether or not the endpoint can be ejected.
func (s *streaks) record(o *routing.Outliers, outcome Outcome) (eject bool) {
	count := func(streak *atomic.Int32, failed bool, limit int) {
		reached := failed && limit > 0 && int(streak.Add(1)) >= limit
		if reached || (!failed && streak.Load() != 0) {
			streak.Store(0)
		}
		eject = eject || reached
	}
	if outcome == Neutral {
		return false
	}

	if o.SplitLocal {
		local := outcome == Failure || outcome == Broken
		count(&s.local, local, o.LocalErrors)
		if local {
			return eject
		}
	}

	count(&s.errors, outcome.Failed() || outcome == ServerError, o.Errors)
	count(&s.gateway, outcome.Failed(), o.GatewayErrors)
	return eject
}

func (s *streaks) reset() {
	s.errors.Store(0)
	s.gateway.Store(0)
	s.local.Store(0)
}

// localLimit returns how many connection errors in a row eject an endpoint, or 0.
func localLimit(o *routing.Outliers) int {
	switch {
	case o.SplitLocal:
		return o.LocalErrors
	case o.Errors > 0 && o.GatewayErrors > 0:
		return min(o.Errors, o.GatewayErrors)
	}
	return max(o.Errors, o.GatewayErrors)
}

// outliers returns the route's settings, or nil if the Service's apply.
func (p *Port) outliers() *routing.Outliers {
	if p.variant == nil {
		return nil
	}
	return p.variant.Outliers
}

// routeEjection is [Port.serviceEjection] for a route's settings.
func (p *Port) routeEjection(o *routing.Outliers, e *Endpoint) time.Duration {
	if 100*(p.ejected+1) > o.MaxPercent*len(p.endpoints) && (!o.AtLeastOne || p.ejected > 0) {
		return -1
	}
	if !e.restoredAt.IsZero() {
		intervals := p.table.now().Sub(e.restoredAt) / cmp.Or(o.Interval, defaultInterval)
		e.multiplier = max(0, e.multiplier-int(intervals))
	}
	longest := max(o.Base, o.Max)
	if time.Duration(e.multiplier)*o.Base < longest {
		e.multiplier++
	}
	return min(longest, time.Duration(e.multiplier)*o.Base)
}
