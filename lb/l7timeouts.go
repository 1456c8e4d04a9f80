package lb

import "time"

// MaxTimeoutRTT caps the RTT from which timeouts are derived, so that a congested
// link cannot delay failover without limit.
const MaxTimeoutRTT = 2 * time.Second

// ConnectTimeout extends a connect timeout for a backend at the given RTT. At
// 800 ms, the default of 2 s then covers two lost SYNs, which cost 3 s. A base
// of 0 means no timeout.
func ConnectTimeout(base, rtt time.Duration) time.Duration {
	if base <= 0 {
		return base
	}
	return base + 3*min(rtt, MaxTimeoutRTT)
}

// TimeoutAt returns the timeout for checking a backend at the given RTT. The
// default is extended for the check's round trips and for one retransmission,
// which takes 3 RTTs on a new connection. A configured timeout is not.
func (h HealthCheck) TimeoutAt(rtt time.Duration) time.Duration {
	if h.FixedTimeout || h.Timeout != h.defaultTimeout() {
		return h.Timeout
	}
	return h.Timeout + 6*min(rtt, MaxTimeoutRTT)
}

func (h HealthCheck) defaultTimeout() time.Duration { return min(defaultHealthTimeout, h.Interval) }
