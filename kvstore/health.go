package kvstore

import (
	"context"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// Together they bound how long a silent death of the server stays unnoticed: 4 s.
	probeInterval = 2 * time.Second
	probeTimeout  = 2 * time.Second
	// deniedInterval is the longest pause between two probes, and between two attempts to watch, of a store that denies us: it is up to people to change that.
	deniedInterval = 10 * time.Second
)

// health asks the server for a sign of life, at once whenever the connection changes its
// state and otherwise when nothing was heard for probeInterval, until ctx ends.
func (e *etcd) health(ctx context.Context) {
	e.spawn(func() { connectionChanges(ctx, e.client.ActiveConnection(), e.doubt) })
	interval := probeInterval
	var due time.Time // for a probe, even if the watches deliver
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-e.doubt:
		case <-timer.C:
			connected, last := e.contact.heard()
			if quiet := time.Since(last); connected && quiet < quietLimit && time.Now().Before(due) && e.crowd.large() {
				timer.Reset(quietLimit - quiet + rand.N(probeInterval))
				continue
			}
		}
		_ = e.probe(ctx) // Status has the error
		due, interval = time.Now().Add(jitter(rareProbe)), e.nextProbe(interval)
		timer.Reset(interval)
	}
}

// nextProbe returns the time until the next probe, given the previous interval.
func (e *etcd) nextProbe(interval time.Duration) time.Duration {
	if e.contact.isDenied() {
		return min(max(interval, probeInterval)*3/2, deniedInterval)
	}
	return probeInterval
}

func connectionChanges(ctx context.Context, conn *grpc.ClientConn, changed chan<- struct{}) {
	for state := conn.GetState(); conn.WaitForStateChange(ctx, state); state = conn.GetState() {
		select {
		case changed <- struct{}{}:
		default:
		}
	}
}

// ask has the health check ask now.
func (e *etcd) ask() {
	select {
	case e.doubt <- struct{}{}:
	default:
	}
}

// probe asks the member that requests go to, and looks for another one if that does
// not have the store. The store is lost when none has.
func (e *etcd) probe(ctx context.Context) error {
	err := e.probeMember(ctx, e.probeKV)
	if err == nil || e.ctx.Err() != nil {
		return err
	}
	// All members have the same users, so another one would deny us too.
	if denied(err) || !e.seat.search(ctx, e.probeMember) {
		e.contact.failed(err)
		return err
	}
	return nil
}

// probeMember reads one key linearizably, which takes more than half of the members.
// It goes around clientv3, whose requests wait for a connection and then know
// nothing but that time ran out: this one fails with the cause.
func (e *etcd) probeMember(ctx context.Context, member pb.KVClient) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	before := e.contact.before()
	var header metadata.MD
	resp, err := withNewestUsers(ctx, func() (*pb.RangeResponse, error) {
		return member.Range(ctx, &pb.RangeRequest{Key: []byte(Prefix + "heartbeat"), CountOnly: true}, grpc.Header(&header))
	})
	if err == nil && e.ctx.Err() == nil {
		e.contact.linearized(before, resp.Header)
		e.contact.noteDisk(diskFinding(header))
	}
	return err
}

// plainCause strips gRPC's framing from the error of a request that had so much
// time: what remains is what the operating system, TLS or etcd said.
func plainCause(err error, timeout time.Duration) string {
	s, ok := status.FromError(err)
	if !ok {
		return err.Error()
	}
	text := s.Message()
	if s.Code() == codes.DeadlineExceeded && !strings.Contains(text, "connection error") {
		return "no response within " + timeout.String()
	}
	if _, cause, ok := strings.Cut(text, "desc = "); ok {
		text = cause
	}
	if unquoted, err := strconv.Unquote(text); err == nil {
		text = unquoted
	}
	text = strings.TrimPrefix(text, "transport: Error while dialing: ")
	return strings.TrimPrefix(text, "transport: ")
}
