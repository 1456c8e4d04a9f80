package peers

import (
	"context"
	"crypto/x509"
	"fmt"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/endpointcheck"
	"causeway/internal/wait"
)

// distantPeer responds after latency, with a clock that is ahead by skew.
type distantPeer struct {
	Peering
	latency, skew time.Duration
	err           error
}

func (d distantPeer) Ask(ctx context.Context, _ records.Peer) (peering.Report, error) {
	if err := wait.SleepErr(ctx, d.latency); err != nil {
		return peering.Report{}, err
	}
	return peering.Report{At: time.Now().Add(d.skew)}, d.err
}

func probeOf(peer distantPeer, rtt time.Duration, path identity.Path) *linkProbe {
	return &linkProbe{
		cfg:  Config{Peering: peer, Now: time.Now, RTT: func(string) time.Duration { return rtt }},
		peer: records.Peer{Path: path},
	}
}

func TestAPICheckAtADistance(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for _, path := range []identity.Path{"", identity.PathTransit} {
			for _, rtt := range []time.Duration{0, 800 * time.Millisecond} { // unknown, and measured
				l := probeOf(distantPeer{latency: 8 * time.Second}, rtt, path)
				if got := l.api(t.Context()); got.err != nil {
					t.Errorf("path %q, RTT %s: %v", path, rtt, got.err)
				}
				if got := l.clock(t.Context()); !strings.HasPrefix(got.detail, "in sync") {
					t.Errorf("identical clocks: %+v", got)
				}
			}
		}
		l := probeOf(distantPeer{latency: 2 * time.Second, skew: time.Minute}, 500*time.Millisecond, "")
		l.api(t.Context())
		if l.clock(t.Context()).err == nil {
			t.Error("a skew of a minute passes")
		}
	})
}

func TestAPICheckBlamesOnlyWithEvidence(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for path, timeout := range map[identity.Path]string{"": "1.5s", identity.PathTransit: "3s"} {
			got := probeOf(distantPeer{latency: time.Hour}, time.Millisecond, path).api(t.Context())
			if fmt.Sprint(got.err) != "no response within "+timeout ||
				strings.Contains(got.cause, "certificate") || strings.Contains(got.cause, "port") {
				t.Errorf("a timeout on path %q: %v; %s", path, got.err, got.cause)
			}
			invalid := distantPeer{err: fmt.Errorf("handshake: %w", x509.CertificateInvalidError{Reason: x509.Expired})}
			if got := probeOf(invalid, time.Millisecond, path).api(t.Context()); !strings.Contains(got.cause, "certificate") {
				t.Errorf("an expired certificate on path %q: %q", path, got.cause)
			}
		}
	})
}

func TestInterruptedCheckNamesNoCause(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		silent := linkCheck{try: func(ctx context.Context) checkResult {
			<-ctx.Done()
			return checkResult{err: endpointcheck.ErrNoResponse, cause: "a firewall"}
		}}
		if got := runCheck(ctx, silent, false, func() time.Duration { return 0 }); got.err == nil || got.cause != "" {
			t.Errorf("%v; %s", got.err, got.cause)
		}
	})
}

func TestHeartbeatLatencyIsNoSkew(t *testing.T) {
	const rtt = 600 * time.Millisecond
	if got := heartbeatSkew(-rtt, rtt); got != 0 {
		t.Errorf("identical clocks differ by %s", got)
	}
	if ahead, behind := heartbeatSkew(time.Minute, rtt), heartbeatSkew(-time.Minute, rtt); ahead != time.Minute ||
		behind > -maxSkew {
		t.Errorf("a minute ahead is %s, and a minute behind %s", ahead, behind)
	}
}
