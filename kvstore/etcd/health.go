package etcd

import (
	"context"
	"math/rand/v2"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"causeway/internal/wait"
	"causeway/kvstore"
)

const (
	// An unresponsive server is detected within their sum, 4 s. A remote one
	// has longer: see [wan].
	probeInterval = 2 * time.Second
	probeTimeout  = 2 * time.Second
	// deniedInterval is the longest delay between probes, and between watch
	// attempts, while etcd denies access. It is long because only an operator can
	// fix that.
	deniedInterval = 10 * time.Second
)

// health probes etcd whenever the connection changes its state, and otherwise every
// probeInterval, until ctx ends.
func (e *etcd) health(ctx context.Context) {
	e.spawn(func() { connectionChanges(ctx, e.client.ActiveConnection(), e.checkNow) })
	interval := probeInterval
	var due time.Time // for a probe, even if the watches deliver
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-e.checkNow:
		case <-timer.C:
			connected, last := e.tracker.lastResponse()
			quiet := time.Since(last)
			if connected && quiet < largeProbeInterval && time.Now().Before(due) && e.nodeCount.large() {
				timer.Reset(largeProbeInterval - quiet + rand.N(probeInterval))
				continue
			}
		}
		_ = e.probe(ctx) // Status has the error
		due, interval = time.Now().Add(jitter(diskProbeInterval)), e.nextProbe(interval)
		timer.Reset(interval)
	}
}

// nextProbe returns the time until the next probe, given the previous interval.
func (e *etcd) nextProbe(interval time.Duration) time.Duration {
	if e.tracker.isDenied() {
		return min(max(interval, probeInterval)*3/2, deniedInterval)
	}
	return probeInterval
}

func connectionChanges(ctx context.Context, conn *grpc.ClientConn, changed chan<- struct{}) {
	for state := conn.GetState(); conn.WaitForStateChange(ctx, state); state = conn.GetState() {
		wait.Notify(changed)
	}
}

// checkHealth triggers a health check without waiting for it.
func (e *etcd) checkHealth() {
	wait.Notify(e.checkNow)
}

// probe checks the selected member, and fails over to another one if necessary. etcd
// counts as lost only if no member responds.
func (e *etcd) probe(ctx context.Context) error {
	err := e.probeMember(ctx, e.probeKV)
	if err == nil || e.ctx.Err() != nil {
		return err
	}
	// All members have the same users, so another one would deny us too.
	if denied(err) || !e.selector.failOver(ctx, e.probeMember) {
		e.tracker.recordFailure(err)
		return err
	}
	return nil
}

// probeMember reads one key linearizably, which needs a quorum. It bypasses
// clientv3, whose requests wait for a connection and then report a timeout instead
// of the cause.
func (e *etcd) probeMember(ctx context.Context, member pb.KVClient) error {
	before := e.tracker.lastPosition()
	began := time.Now()
	var header metadata.MD
	resp, err := withTimeout(ctx, e.wan, probeTimeout, func(ctx context.Context) (*pb.RangeResponse, error) {
		return retryOnAuthChange(ctx, func() (*pb.RangeResponse, error) {
			req := &pb.RangeRequest{Key: []byte(kvstore.Prefix + "heartbeat"), CountOnly: true}
			return member.Range(ctx, req, grpc.Header(&header))
		})
	})
	if err == nil && e.ctx.Err() == nil {
		e.wan.recordProbe(time.Since(began))
		e.tracker.recordLinearizable(before, resp.Header)
		e.tracker.recordDisk(diskFinding(header))
	}
	return err
}
